//! A connection moves to the shard of its first link's queue.

use crate::artemis::client::Core;
use crate::permissions::{DENIED, state, users};
use crate::sole_connection::{dial_as, frames};
use crate::world::{C, P, World, each, number, with_shards};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    Map, Open, PROTOCOL_HEADER, ValueWriter, put_symbol, put_ulong, put_uuid,
};
use packhorse_amqp10::transaction::{NEXT_COMMIT_PROPERTY, Request, SESSION_PROPERTY, TxStatus};
use packhorse_broker::{ClientCommand, ClientId, ClientKind, Command, Reply};
use packhorse_model::ShardId;
use packhorse_store::Store;

const PLACES: u32 = 2;
const SESSION: [u8; 16] = [7; 16];

/// Runs a test with a queue on shard 0. The next connection is accepted by shard 1.
pub(crate) fn with_remote_queue(test: impl Fn(&mut World, &str)) {
    with_shards(2, |world| {
        world.allow_moves(PLACES);
        let queue = ["a", "b", "c"].into_iter().find(|queue| {
            let probe = world.stomp("");
            probe.expect(world, &format!("SUBSCRIBE id:0 destination:{queue}"), "");
            probe.hang_up(world, "");
            world.run();
            world.pipes[probe.pipe].shard == 0
        });

        world.set_next_shard(1);
        test(world, queue.unwrap());
    });
}

fn producer(world: &mut World, container: &str, queue: &str) -> C {
    let c = world.client_at(1, container);
    let link = world[c].sender(queue);
    assert_eq!(state(world, c, link), "open");
    c
}

#[test]
fn the_clients_of_a_new_queue_meet_on_one_shard() {
    each(|world| {
        world.allow_moves(PLACES);
        let producer = world.client("producer");
        let consumer = world.client("consumer");
        let sender = world[producer].sender("q");
        let receiver = world[consumer].receiver("q", 10);
        world.run();

        let shard = world.pipe_of(producer).shard;
        assert_eq!(world.pipe_of(consumer).shard, shard);

        world[producer].send(sender, number(1));
        world.run();
        assert_eq!(world[producer].confirmed(sender).len(), 1);
        assert_eq!(world[consumer].numbers(receiver), [1]);
    });
}

#[test]
fn a_queue_has_limited_places_and_a_close_frees_one() {
    with_remote_queue(|world, queue| {
        let clients = ["x", "y", "z"].map(|name| producer(world, name, queue));
        assert_eq!(clients.map(|c| world.pipe_of(c).shard), [0, 0, 1]);

        world.kill(clients[0]);
        let next = producer(world, "next", queue);
        assert_eq!(world.pipe_of(next).shard, 0);
    });
}

#[test]
fn a_connection_with_another_link_stays() {
    with_remote_queue(|world, queue| {
        let transacted = world.client_at(1, "transacted");
        world[transacted].controller(0, "control");
        let pipelined = world.client_at(1, "pipelined");
        world[pipelined].receiver(queue, 1);

        for c in [pipelined, transacted] {
            let link = world[c].sender(queue);
            assert_eq!(state(world, c, link), "open");
            assert_eq!(world.pipe_of(c).shard, 1);
        }
    });
}

#[test]
fn a_loss_or_a_second_link_at_any_step_leaves_nothing_behind() {
    with_remote_queue(|world, queue| {
        for turns in 0..10 {
            let lost = world.client_at(1, "lost");
            let busy = world.client_at(1, "busy");
            world[lost].receiver(queue, 1);
            let first = world[busy].receiver(queue, 1);
            for _ in 0..turns {
                world.turn();
            }

            world.kill(lost);
            let second = world[busy].sender(queue);
            assert_eq!(state(world, busy, first), "open");
            assert_eq!(state(world, busy, second), "open");

            world.kill(busy);
            world.run();
            assert_eq!(world.table_sizes()["placements of connections"], 0);
        }
    });
}

#[test]
fn a_moved_connection_can_lose_its_link_and_its_client_id() {
    with_remote_queue(|world, queue| {
        let old = producer(world, "app", queue);
        let new = producer(world, "app", queue);
        assert_eq!(state(world, old, 0), "amqp:link:stolen");
        assert_eq!(world.pipe_of(new).shard, 0);

        let sole = dial_as(world, "app", "ann", 1);
        assert_eq!(frames(world, sole), ["open", "begin"]);
        assert_eq!(world[new].closed.as_deref(), Some("amqp:resource-locked"));
    });
}

#[test]
fn a_user_that_is_removed_in_transit_loses_its_connection() {
    with_remote_queue(|world, queue| {
        world.set_users(users(&[("ann", "")]));
        let c = world.client_as(1, "app", Some("ann"));
        world[c].receiver(queue, 1);

        let pipe = world[c].pipe;
        world.while_in_transit(pipe, |world| world.set_users(users(&[("bob", "")])));
        assert_eq!(world[c].closed.as_deref(), Some(DENIED));
    });
}

#[test]
fn a_right_that_is_revoked_in_transit_fails_the_link() {
    with_remote_queue(|world, queue| {
        world.set_users(users(&[("ann", "")]));
        let c = world.client_as(1, "app", Some("ann"));
        let link = world[c].receiver(queue, 1);

        let pipe = world[c].pipe;
        world.while_in_transit(pipe, |world| world.set_users(users(&[("ann", "#=send")])));
        assert_eq!(state(world, c, link), DENIED);
    });
}

#[test]
fn an_operators_close_follows_the_connection() {
    with_remote_queue(|world, queue| {
        let c = producer(world, "app", queue);
        let id = ClientId {
            connection: world.pipe_of(c).id.0,
            number: 0,
        };

        let close = ClientCommand::Close(ClientKind::Connection, id, "maintenance".into());
        let reply = world.ask_at(1, Command::Clients(close));
        assert!(matches!(reply, Reply::Clients(found) if found.len() == 1));
        assert!(world[c].closed.is_some());
    });
}

#[test]
fn a_connection_that_arrives_during_a_shutdown_is_closed() {
    with_remote_queue(|world, queue| {
        let c = world.client("app");
        world[c].sender(queue);

        let pipe = world[c].pipe;
        world.while_in_transit(pipe, World::stop);
        assert_eq!(world[c].closed.as_deref(), Some("amqp:connection:forced"));
        assert_eq!(world.stopped.len(), 2);
    });
}

fn join_client_session(world: &mut World) -> P {
    let mut properties = Vec::new();
    ValueWriter::map(&mut properties, |map| {
        put_symbol(map.next(), SESSION_PROPERTY);
        put_uuid(map.next(), SESSION);
        put_symbol(map.next(), NEXT_COMMIT_PROPERTY);
        put_ulong(map.next(), 1);
    });
    let open = Open {
        container_id: "app",
        properties: Map::from_encoded(&properties, &Limits::default()).ok(),
        ..Open::default()
    };

    let p = world.peer();
    world[p].login("ANONYMOUS", Some(b""));
    world[p].raw(&PROTOCOL_HEADER);
    world[p].frame(0, |out| open.encode(out));
    world[p].begin(100);
    assert_eq!(frames(world, p), ["open", "begin"]);
    p
}

#[test]
fn a_query_for_a_commit_closes_a_moved_connection_of_its_session() {
    with_remote_queue(|world, queue| {
        let old = join_client_session(world);
        world[old].attach_sender("s", 0, queue);
        let new = join_client_session(world);
        world[new].attach_controller("control", 0);
        world.run();
        assert_eq!(world.peer_pipe(old).shard, 0);

        let query = TxStatus {
            broker: world.memory.handle(ShardId(0)).broker().0,
            session: SESSION,
            counter: 1,
        };
        world[new].request(0, 0, &Request::TxStatus(query));
        assert_eq!(frames(world, old), ["close amqp:connection:forced"]);
    });
}

#[test]
fn a_stomp_consumer_moves_with_its_pipelined_frames() {
    with_remote_queue(|world, queue| {
        let stomp = world.stomp("");
        let frames =
            format!("SUBSCRIBE id:0 destination:{queue} receipt:r; SEND destination:{queue}|x");
        let received = stomp.exchange(world, &frames);

        let summaries: Vec<_> = received.iter().map(|frame| frame.summary()).collect();
        assert_eq!(summaries, ["RECEIPT r", "x"]);
        assert_eq!(world.pipes[stomp.pipe].shard, 0);
    });
}

#[test]
fn a_core_consumer_moves() {
    with_remote_queue(|world, queue| {
        let mut core = Core::connect(world);
        core.set_client_id(world, "app").ok();
        core.consume(world, queue);
        assert_eq!(world.pipes[core.pipe].shard, 0);

        core.fill(world, queue, [1]);
        core.acknowledge(world, 1).ok();
        core.close(world);
        assert_eq!(world.counts(queue), (0, 0, 1, 1));
    });
}
