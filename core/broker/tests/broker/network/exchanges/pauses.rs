//! What the clients of a silent node hold stays, unless another client asks for it.

use super::{A, B, Client, cluster, heal, isolate, run};
use crate::address_settings::declaration;
use crate::world::Mesh;
use packhorse_broker::{Lost, NetworkCommand};

#[test]
fn the_holders_on_a_paused_node_keep_their_names_and_messages() {
    for commands in [
        "queue q +exclusive; consume q",
        "queue q +durable; consume q +exclusive",
        "queue q +durable +auto-delete; consume q",
    ] {
        cluster(|mesh| {
            let mut holder = Client::connect(mesh, A);
            holder.expect(mesh, commands, "");

            mesh.pause(A);
            mesh.pass(10_000);
            run(mesh, B, "send - q x y", "");
            mesh.pass(5_000);

            mesh.resume();
            mesh.pass(10_000);
            assert_eq!(holder.read(mesh), "x y", "{commands}");
        });
    }
}

#[test]
fn a_paused_holder_whose_name_was_taken_gets_no_further_message() {
    for commands in [
        "queue q +exclusive; consume q",
        "queue q +durable; consume q +exclusive",
    ] {
        cluster(|mesh| {
            let [mut old, mut new] = [A, B].map(|node| Client::connect(mesh, node));
            old.expect(mesh, commands, "");

            mesh.pause(A);
            new.write(mesh, commands);
            mesh.pass(15_000);
            assert_eq!(new.read(mesh), "", "{commands}");

            old.write(mesh, "send - q x");
            mesh.resume();
            mesh.pass(10_000);
            assert_eq!(old.read(mesh), "320", "{commands}");
        });
    }
}

#[test]
fn a_paused_holder_is_closed_if_its_node_finds_no_majority() {
    cluster(|mesh| {
        let mut holder = Client::connect(mesh, A);
        holder.expect(mesh, "queue q +exclusive", "");

        mesh.pause(A);
        mesh.pass(15_000);
        mesh.resume();
        isolate(mesh, A);
        mesh.pass(5_000);
        assert_eq!(holder.read(mesh), "320");
        heal(mesh);
    });
}

#[test]
fn the_messages_of_an_exclusive_queue_that_is_cut_off_become_dead_letters() {
    for outage_ms in [15_000, 70_000] {
        cluster(|mesh| {
            let mut holder = Client::connect(mesh, A);
            holder.expect(mesh, "queue q +exclusive; send - q x; count q", "1/0");

            isolate(mesh, A);
            mesh.pass(10_000);
            run(mesh, B, "send - q y", "");
            mesh.pass(outage_ms - 10_000);
            assert_eq!(holder.read(mesh), "320");

            heal(mesh);
            assert_eq!(mesh.depths("DLQ").iter().sum::<u64>(), 2, "{outage_ms}");
        });
    }
}

#[test]
fn an_idle_queue_elsewhere_takes_nothing_from_a_paused_holder() {
    cluster(|mesh| {
        let idle = declaration("idle", "auto_delete=true auto_delete_delay_ms=1000");
        mesh.execute(B, idle);
        let mut holder = Client::connect(mesh, A);
        holder.expect(mesh, "consume idle; queue q +exclusive; consume q", "");

        mesh.pause(A);
        mesh.pass(15_000);
        mesh.resume();
        mesh.pass(10_000);

        run(mesh, B, "send - q x; send - idle y", "");
        let mut received = Vec::from_iter(holder.read(mesh).split(' ').map(str::to_owned));
        received.sort();
        assert_eq!(received, ["x", "y"]);
    });
}

#[test]
fn an_owner_that_returns_to_its_node_discards_none_of_its_old_messages() {
    cluster(|mesh| {
        let mut holder = Client::connect(mesh, A);
        holder.expect(mesh, "queue q +exclusive; send - q x; count q", "1/0");

        isolate(mesh, A);
        mesh.pass(7_500);
        assert_eq!(holder.read(mesh), "320");

        let mut successor = Client::connect(mesh, A);
        successor.write(mesh, "queue q +exclusive; count q");
        mesh.pass(500);
        heal(mesh);
        assert_eq!(successor.read(mesh), "0/0");
        assert_eq!(mesh.depths("DLQ").iter().sum::<u64>(), 1);
    });
}

#[test]
fn a_suspension_discards_no_message_of_the_clients_that_it_closes() {
    for (queue, depths) in [("+exclusive", [0, 2]), ("+auto-delete", [2, 0])] {
        cluster(|mesh| {
            let mut holder = Client::connect(mesh, A);
            holder.expect(mesh, &format!("queue q {queue}; consume q"), "");
            run(mesh, B, "send - q x y", "");

            mesh[A].cut_pipe(holder.rabbit.pipe, Lost::Suspended);
            mesh.pass(10_000);
            let found = ["q", "DLQ"].map(|name| mesh.depths(name).iter().sum::<u64>());
            assert_eq!(found, depths, "{queue}");
        });
    }
}

#[test]
fn a_new_run_of_a_node_makes_dead_letters_of_what_its_clients_had() {
    for queue in ["+exclusive", "x-expires=5000"] {
        cluster(|mesh| {
            let mut holder = Client::connect(mesh, A);
            holder.expect(mesh, &format!("queue q {queue}; consume q"), "");

            mesh.pause(A);
            mesh.pass(20_000);
            run(mesh, B, "send - q x y", "");
            mesh.resume();
            mesh.crash(A);

            mesh.pass(30_000);
            assert_eq!(mesh.depths("DLQ").iter().sum::<u64>(), 2, "{queue}");
        });
    }
}

#[test]
fn a_server_named_queue_leaves_dead_letters_unless_its_client_has_left() {
    let hang_up = |mesh: &mut Mesh, pipe| mesh[A].cut_pipe(pipe, Lost::Eof);
    let suspend = |mesh: &mut Mesh, pipe| mesh[A].cut_pipe(pipe, Lost::Suspended);
    let restart = |mesh: &mut Mesh, _| {
        mesh[A].stop();
        mesh.pass(20_000);
        mesh.crash(A);
    };
    type End = fn(&mut Mesh, usize);
    let ends: [(End, u64); 3] = [(hang_up, 0), (suspend, 2), (restart, 2)];

    for (end, dead_letters) in ends {
        cluster(|mesh| {
            let mut holder = Client::connect(mesh, A);
            holder.expect(mesh, "queue - +exclusive; bind amq.direct - k", "");
            run(mesh, A, "send amq.direct k x", "");
            run(mesh, B, "send amq.direct k y", "");

            end(mesh, holder.rabbit.pipe);
            mesh.pass(20_000);
            assert_eq!(mesh.depths("DLQ").iter().sum::<u64>(), dead_letters);
        });
    }
}

#[test]
fn the_removal_of_a_node_makes_dead_letters_of_its_exclusive_queues() {
    cluster(|mesh| {
        let mut holder = Client::connect(mesh, A);
        holder.expect(mesh, "queue q +exclusive; send - q x", "");
        run(mesh, B, "send - q y", "");

        mesh.ask(B, NetworkCommand::RemoveNode("a".into())).unwrap();
        mesh.pass(20_000);
        assert_eq!(mesh.depths("DLQ").iter().sum::<u64>(), 2);
    });
}
