//! Confirms, acknowledgements, transactions and errors.

use super::client::Rabbit;
use crate::forwarding::limit;
use crate::world::each;
use packhorse_broker::OnFull;

#[test]
fn a_confirm_follows_the_flush_of_every_copy() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue a; queue b; bind amq.fanout a -; bind amq.fanout b -; confirms",
            "",
        );
        world.hold_store();
        c.expect(world, "send amq.fanout - x", "");
        world.free_store();
        c.expect(world, "", "ack:1");
        world.crash(1);
        c = Rabbit::connect(world);
        c.drain(world, "a", "x");
        c.drain(world, "b", "x");
    });
}

#[test]
fn a_full_queue_withholds_only_its_own_confirms() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        let mut other = Rabbit::connect(world);
        limit(world, "full", OnFull::Block);
        c.expect(
            world,
            "queue q; send - full a b; confirms; send - full c; send - q d",
            "ack:2",
        );
        other.drain(world, "full", "a b c");
        c.expect(world, "", "ack:1");
    });
}

#[test]
fn deliveries_outlive_their_consumer_but_not_their_channel() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q; send - q a b c d; qos 1; consume q", "a");
        c.expect(world, "qos 3", "b c");
        c.expect(world, "cancel q; count q", "1/0");
        c.expect(world, "ack 2; close; open", "");
        c.drain(world, "q", "*a *c d");
    });
}

#[test]
fn a_global_prefetch_spans_the_consumers() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue a; queue b; send - a a; send - b b c; qos 2 +global; consume a",
            "a",
        );
        c.expect(world, "consume b", "b");
        c.expect(world, "ack 1", "c");
    });
}

#[test]
fn assigned_but_unsent_messages_return_flagged_after_an_error() {
    for (command, code, expected) in [
        ("close", "", "b"),
        ("ack 9", "406", "*b"),
        ("open", "504", "*b"),
    ] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(world, "queue q; consume q", "");

            // The first two messages fill the output, so the link keeps the third.
            world.pipes[c.pipe].room = 0;
            let mut other = Rabbit::connect(world);
            other.expect(world, "transacted; send - q 900000 900000 b; commit", "");
            c.expect(world, command, "");
            world.pipes[c.pipe].room = usize::MAX;

            c.expect(world, "", format!("900000 900000 {code}").trim());
            other.drain(world, "q", &format!("*900000 *900000 {expected}"));
        });
    }
}

#[test]
fn get_sees_what_the_channel_has_sent_and_returned() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q; get q", "empty");
        c.expect(world, "send - q a 2000000; get q", "a");
        c.expect(world, "reject 1 +requeue; get q", "*a");
        c.expect(world, "get q", "2000000");
        c.expect(world, "get q", "empty");
        c.expect(world, "ack 3 +multiple; close; open; count q", "0/0");
    });
}

#[test]
fn a_transaction_spans_queues_and_a_rollback_keeps_the_deliveries() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "queue q; queue a; queue b; bind amq.fanout a -; bind amq.fanout b -; send - q x; consume q",
            "x",
        );
        c.expect(
            world,
            "transacted; ack 1; send amq.fanout - y; rollback",
            "",
        );
        c.expect(world, "ack 1; send amq.fanout - z 2000000; count a", "0/0");
        c.expect(world, "commit", "");
        c.expect(world, "send amq.fanout - lost", "");
        world.crash(1);
        c = Rabbit::connect(world);
        c.drain(world, "q", "");
        c.drain(world, "a", "z 2000000");
        c.drain(world, "b", "z 2000000");
    });
}

#[test]
fn direct_replies_reach_the_requester() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        let mut other = Rabbit::connect(world);
        other.expect(world, "queue q; consume q +no-ack", "");
        c.expect(
            world,
            "consume amq.rabbitmq.reply-to +no-ack; send - q ping reply-to=amq.rabbitmq.reply-to",
            "",
        );
        other.expect(world, "", "ping");
        let reply = format!("send - {} pong +mandatory", other.reply_to);
        other.expect(world, &reply, "");
        c.expect(world, "close", "pong");
        other.expect(world, &reply, "returned:pong");
    });
}

#[test]
fn mistakes_get_the_reply_codes_of_rabbitmq() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, "queue q; exchange hidden direct +internal", "");

        for (commands, code) in [
            ("count absent", "404"),
            ("send absent - x", "404"),
            ("bind absent q -", "404"),
            ("send hidden - x", "403"),
            ("queue amq.q", "403"),
            ("exchange hidden topic", "406"),
            ("queue q x-message-ttl=5", "406"),
            ("queue s x-queue-type=stream", "406"),
            ("queue s x-max-age=1D", "406"),
            ("send - q x expiration=soon", "406"),
            ("ack 1", "406"),
            ("commit", "406"),
            ("send - q x; delete q +if-empty", "406"),
            ("open", "504"),
        ] {
            c.expect(world, commands, code);
        }

        for (bytes, code) in [
            (&b"\x08\0\0\0\0\0\0x"[..], "501"),
            (b"\x03\0\x01\0\0\0\0\xce", "505"),
        ] {
            c = Rabbit::connect(world);
            world.pipes[c.pipe].to_broker.extend(bytes);
            c.expect(world, "", code);
            world.pass(1_100);
            assert!(world.pipes[c.pipe].closed);
        }
    });
}

#[test]
fn a_transaction_returns_messages_without_a_queue_while_it_can_still_roll_back() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(
            world,
            "transacted; send - absent a +mandatory",
            "returned:a",
        );
        c.expect(
            world,
            "rollback; send - absent b c +mandatory",
            "returned:b returned:c",
        );
        c.expect(world, "commit", "");
    });
}
