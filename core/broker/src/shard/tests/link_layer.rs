//! The link layer serves a front end that knows nothing about AMQP.

use super::rig::Rig;
use crate::Command;
use packhorse_model::ConnectionId;

/// Runs with one shard, and with two and the connection on either. The connection produces to and
/// consumes from `q`.
fn each(test: impl Fn(&mut Rig, ConnectionId)) {
    for (shards, at) in [(1, 0), (2, 0), (2, 1)] {
        let mut rig = Rig::new(shards);
        let connection = rig.connect(at);
        assert_eq!(rig.say(connection, "login ann"), ["hello ann"]);
        assert!(
            rig.say(connection, "produce q\nconsume /queues/q")
                .is_empty()
        );
        test(&mut rig, connection);
        rig.leave(connection);
        let sizes = rig.shards.iter().flat_map(|shard| shard.table_sizes());
        assert_eq!(sizes.filter(|(_, size)| *size > 0).collect::<Vec<_>>(), []);
    }
}

fn received(rig: &mut Rig, connection: ConnectionId) -> Vec<String> {
    rig.frontend(connection)
        .got
        .iter()
        .map(|got| got.text.clone())
        .collect()
}

fn flush(rig: &mut Rig, connection: ConnectionId) -> Vec<String> {
    rig.memory.flush_all();
    rig.memory.set_auto(true);
    rig.say(connection, "")
}

#[test]
fn publishes_and_settlements_are_confirmed_when_durable() {
    each(|rig, connection| {
        rig.memory.set_auto(false);
        assert!(rig.say(connection, "send one\nsend two").is_empty());
        assert_eq!(flush(rig, connection), ["confirmed 1", "confirmed 2"]);
        assert_eq!(received(rig, connection), ["one", "two"]);
        rig.memory.set_auto(false);
        assert!(rig.say(connection, "ack 0").is_empty());
        assert_eq!(flush(rig, connection), ["settled 0"]);
    });
}

#[test]
fn a_settlement_that_writes_nothing_waits_for_earlier_batches() {
    each(|rig, connection| {
        let queue = rig.declare("q");
        rig.say(connection, "send one");
        rig.memory.set_auto(false);
        let key = rig.frontend(connection).got[0].key;
        rig.acknowledge(queue, key);
        assert!(
            rig.say(connection, "ack 0").is_empty(),
            "a crash would still bring the message back"
        );
        assert_eq!(flush(rig, connection), ["settled 0"]);
    });
}

#[test]
fn a_large_message_streams_in_and_out_and_keeps_its_place() {
    each(|rig, connection| {
        let a = "a".repeat(700_000);
        let b = "b".repeat(700_000);
        let answers = rig.say(
            connection,
            &format!("send before\nchunk {a}\nchunk {b}\nfinish\nsend after"),
        );
        assert_eq!(answers, ["confirmed 1", "confirmed 2", "confirmed 3"]);
        assert!(received(rig, connection) == ["before", &(a + &b), "after"]);
        assert_eq!(rig.say(connection, "ack 1"), ["settled 1"]);
        assert_eq!(rig.memory.large_files(), 0);
    });
}

#[test]
fn a_transaction_commits_or_rolls_back_as_a_whole() {
    for (end, expected) in [
        ("commit", &["old", "new", "large"][..]),
        ("rollback", &["old", "old"]),
    ] {
        each(|rig, connection| {
            rig.say(connection, "send old\nbegin");
            assert_eq!(
                rig.say(connection, "ack 0\nsend new\nchunk large\nfinish"),
                ["staged 2", "staged 3"]
            );
            assert_eq!(received(rig, connection), ["old"]);
            assert_eq!(rig.say(connection, end), ["Discharged"]);
            assert_eq!(received(rig, connection), expected);
        });
    }
}

#[test]
fn a_deletion_reaches_only_the_links_of_its_queue() {
    each(|rig, connection| {
        let other = rig.connect(0);
        rig.say(other, "produce other\nconsume other");
        rig.ask(Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        });
        assert_eq!(rig.say(connection, ""), ["ended Deleted"; 2]);
        assert!(rig.say(other, "").is_empty());
        rig.leave(other);
    });
}
