//! A browser sees the messages of all reachable nodes.

use super::*;
use crate::world::Msg;

fn send(mesh: &mut Mesh, node: usize, messages: impl IntoIterator<Item = Msg>) {
    let c = amqp(mesh, node, "producer");
    let s = mesh[node][c].sender("q");
    let count = messages
        .into_iter()
        .map(|message| mesh[node][c].send(s, message.bytes()))
        .count();
    mesh.run();
    assert_eq!(mesh[node][c].confirmed(s).len(), count);
    mesh[node][c].close();
    mesh.pass(10);
}

fn open(mesh: &mut Mesh, node: usize, credit: u32) -> (world::C, usize) {
    let c = amqp(mesh, node, "browser");
    let b = mesh[node][c].browser("q", credit);
    mesh.run();
    (c, b)
}

/// Reads to the end, closes the connection, and returns all that the browser has seen.
fn finish(mesh: &mut Mesh, node: usize, (c, b): (world::C, usize)) -> Vec<u64> {
    mesh[node][c].credit(b, 100_000);
    mesh[node][c].drain(b);
    mesh.run();
    assert_eq!(
        mesh[node][c].links[b].drained, 1,
        "{}",
        mesh[node][c].links[b].why
    );
    mesh[node][c].close();
    mesh.run();
    mesh[node][c].numbers(b)
}

fn browser(selector: &str, prefetch: i32) -> ConsumerInfo<'_> {
    ConsumerInfo {
        browser: true,
        selector: Some(selector.into()),
        ..consume("q", prefetch)
    }
}

#[test]
fn all_protocols_see_all_nodes_by_priority_and_arrival() {
    clusters(|mesh| {
        mesh.spread();
        let mut clients = [(A, "a"), (B, "b"), (C, "c")]
            .map(|(node, name)| Client::connect(mesh, node, name, None));
        for (number, (node, priority)) in (1..).zip([(B, 4), (A, 4), (B, 4), (A, 9), (A, 4)]) {
            let text = number.to_string();
            clients[node].ok(
                mesh,
                Message {
                    priority,
                    content: Some(text.as_bytes()),
                    ..message("q", number)
                },
            );
            mesh.pass(10);
        }

        for (node, client) in clients.iter_mut().enumerate() {
            for (selector, expected) in [
                ("", "4 1 2 3 5 end"),
                ("JMSPriority = 4", "1 2 3 5 end"),
                ("1 = 2", "end"),
            ] {
                client.ok(mesh, browser(selector, 100));
                assert_eq!(client.events(mesh), expected);
                client.ok(mesh, close_consumer(-1));
            }

            let stomp = mesh[node].stomp("");
            stomp.write(&mut mesh[node], "SUBSCRIBE id:0 destination:q browser:true");
            mesh.run();
            let frames = stomp.expect(&mut mesh[node], "UNSUBSCRIBE id:0", "4, 1, 2, 3, 5, ");
            assert_eq!(frames[5].get("browser"), "end");
        }

        assert_eq!(mesh.depths("q"), [3, 2, 0]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_long_queue_is_read_only_as_far_as_the_credit_and_continues_round_a_broken_link() {
    clusters(|mesh| {
        send(mesh, A, (0..600).map(|n| Msg::new(n).length(2_000)));
        send(mesh, B, (600..1_200).map(|n| Msg::new(n).length(2_000)));
        mesh.traffic.clear();
        let browser = open(mesh, C, 10);
        assert!(
            mesh.traffic.len() < 600_000,
            "one page per node, got {} bytes",
            mesh.traffic.len()
        );
        break_link(mesh);
        mesh.pass(70_000);
        assert_eq!(finish(mesh, C, browser), Vec::from_iter(0..1_200));
    });
}

#[test]
fn large_messages_arrive_whole() {
    clusters(|mesh| {
        let message = |node: usize| Msg::new(node as u64).length([3 << 19, 700_000, 5 << 18][node]);
        [A, B, C]
            .into_iter()
            .for_each(|node| send(mesh, node, [message(node)]));

        let (c, b) = open(mesh, C, 0);
        assert_eq!(finish(mesh, C, (c, b)), [0, 1, 2]);
        for (node, got) in mesh[C][c].links[b].got.iter().enumerate() {
            assert!(got.bytes.ends_with(&message(node).bytes()[32..]));
        }

        let mut client = Client::connect(mesh, B, "b", None);
        client.ok(mesh, browser("", 100));
        assert!(client.events(mesh).ends_with("end"));
        let lengths = Vec::from_iter(
            client
                .jms
                .messages()
                .iter()
                .map(|message| message.content.unwrap().len()),
        );
        assert_eq!(lengths, [3 << 19, 700_000, 5 << 18]);
        client.ok(mesh, close_consumer(-1));
    });
}

#[test]
fn a_generated_id_selects_its_message() {
    clusters(|mesh| {
        mesh.spread();
        [A, B, C]
            .into_iter()
            .for_each(|node| send(mesh, node, [Msg::new(node as u64).durable(false)]));
        let mut client = Client::connect(mesh, C, "c", None);
        client.ok(mesh, browser("", 100));
        let ids = Vec::from_iter(
            client
                .jms
                .messages()
                .iter()
                .map(|message| message.message_id.to_string()),
        );
        assert_eq!(client.events(mesh), "1 1 1 end");
        for id in ids {
            client.ok(mesh, close_consumer(-1));
            client.ok(mesh, browser(&format!("JMSMessageID = '{id}'"), 100));
            assert_eq!(client.events(mesh), "1 end");
        }
        client.ok(mesh, close_consumer(-1));
    });
}

#[test]
fn an_open_browser_sees_later_messages_and_none_again_that_moves() {
    clusters(|mesh| {
        send(mesh, A, (0..3).map(Msg::new));
        let (c, b) = open(mesh, C, 100);
        send(mesh, B, [Msg::new(3)]);
        assert_eq!(mesh[C][c].numbers(b), [0, 1, 2, 3]);
        let consumer = amqp(mesh, C, "consumer");
        mesh[C][consumer].receiver("q", 100);
        mesh.pass(3_000);
        assert_eq!(mesh.depths("q"), [0, 0, 4]);
        assert_eq!(finish(mesh, C, (c, b)), [0, 1, 2, 3]);
    });
}

#[test]
fn a_message_between_two_nodes_is_seen() {
    clusters(|mesh| {
        mesh.spread();
        let consumer = amqp(mesh, B, "consumer");
        mesh[B][consumer].receiver("q", 100);
        send(mesh, A, [Msg::new(0)]);
        mesh.pass(3_000);
        mesh[B].hold_store();
        send(mesh, A, [Msg::new(1)]);
        assert_eq!(mesh[A].queue("q").counters.ready, 0);
        let browser = open(mesh, C, 0);
        assert_eq!(finish(mesh, C, browser), [0, 1]);
        mesh[B].free_store();
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_browser_goes_on_without_an_unreachable_node() {
    clusters(|mesh| {
        mesh.spread();
        [A, B]
            .into_iter()
            .for_each(|node| send(mesh, node, [Msg::new(node as u64)]));
        let mut client = Client::connect(mesh, B, "b", None);
        let (c, b) = open(mesh, C, 0);
        isolate(mesh, A);
        client.ok(mesh, browser("", 100));
        assert_eq!(client.events(mesh), "1 end");
        client.ok(mesh, close_consumer(-1));

        // A browser that was open before gives the node time to return.
        mesh[C][c].credit(b, 10);
        mesh[C][c].drain(b);
        mesh.pass(9_000);
        assert_eq!(mesh[C][c].links[b].drained, 0);
        mesh.pass(2_000);
        assert_eq!(mesh[C][c].links[b].drained, 1);
        assert_eq!(mesh[C][c].numbers(b), [1]);
        mesh[C][c].close();

        heal(mesh);
        mesh.pass(10_000);
        assert_eq!(
            mesh[A].table_sizes()["cluster browsers"],
            0,
            "the lease has ended"
        );

        isolate(mesh, A);
        let browser = open(mesh, B, 0);
        heal(mesh);
        assert_eq!(finish(mesh, B, browser), [0, 1]);
    });
}

#[test]
fn a_restart_in_the_middle_is_an_error_and_not_the_end() {
    clusters(|mesh| {
        send(
            mesh,
            A,
            (0..200).map(|n| Msg::new(n).durable(true).length(2_000)),
        );
        let (c, b) = open(mesh, C, 1);
        mesh.crash(A);
        mesh[C][c].credit(b, 1_000);
        mesh[C][c].drain(b);
        mesh.pass(9_000);
        let link = &mesh[C][c].links[b];
        assert!(
            link.drained == 0 && link.why.contains("has restarted"),
            "{}",
            link.why
        );
    });
}

#[test]
fn a_message_that_passes_a_home_is_seen_once() {
    clusters(|mesh| {
        let mut own = packhorse_model::PolicyPatch::default();
        own.set("home", "a").unwrap();
        let declare = packhorse_broker::SettingsCommand::Declare {
            name: "q".into(),
            own,
        };
        mesh[A].command(0, packhorse_broker::Command::Settings(declare));
        mesh.pass(3_000);
        send(mesh, B, (0..3).map(Msg::new));
        let browser = open(mesh, B, 100);
        let consumer = amqp(mesh, C, "consumer");
        assert_eq!(mesh.depths("q"), [3, 0, 0]);
        mesh[C][consumer].receiver("q", 100);
        mesh.pass(3_000);
        assert_eq!(mesh.depths("q"), [0, 0, 3]);
        assert_eq!(finish(mesh, B, browser), [0, 1, 2]);
    });
}
