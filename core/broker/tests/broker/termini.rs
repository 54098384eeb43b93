//! The peer's own terminus is echoed, and the outcomes that it lists are respected.

use crate::world::{C, World, each, number};
use packhorse_amqp10::codec::{Attach, AttachTarget, Coordinator, Role, Source, Symbols, Target};
use packhorse_broker::{OnFull, QueueLimits, QueuePatch};

fn source(address: &str) -> Source<'_> {
    Source {
        address: Some(address),
        ..Source::default()
    }
}

fn target(address: &str) -> AttachTarget<'_> {
    Target {
        address: Some(address),
        ..Target::default()
    }
    .into()
}

fn attach(
    world: &mut World,
    c: C,
    role: Role,
    source: Source<'_>,
    target: AttachTarget<'_>,
) -> usize {
    let name = &format!("link{}", world[c].links.len());
    let initial_delivery_count = (role == Role::Sender).then_some(0);
    let attach = Attach {
        name,
        role,
        source: Some(source),
        target: Some(target),
        initial_delivery_count,
        ..Attach::default()
    };
    let link = world[c].attach(0, &attach);
    world.run();
    assert!(world[c].links[link].attached);
    link
}

#[test]
fn the_reply_echoes_the_peers_terminus() {
    each(|world| {
        let c = world.client("c");
        for (role, source, target) in [
            (Role::Sender, source("my-own"), target("q")),
            (
                Role::Sender,
                source("my-own"),
                Coordinator::default().into(),
            ),
            (Role::Receiver, source("q"), target("my-own")),
        ] {
            let link = attach(world, c, role, source, target);
            assert!(
                world[c].links[link].answer.contains("\"my-own\""),
                "{}",
                world[c].links[link].answer
            );
        }
    });
}

#[test]
fn an_echo_that_exceeds_the_peers_frame_size_is_left_out() {
    each(|world| {
        let c = world.narrow_client("c", 100, 512);
        let long = "x".repeat(600);
        let link = attach(world, c, Role::Sender, source(&long), target("q"));
        assert!(world[c].links[link].answer.contains("source: None"));
    });
}

#[test]
fn a_producer_that_does_not_allow_rejected_is_detached_with_the_error() {
    each(|world| {
        let limits = QueueLimits {
            max_messages: Some(1),
            max_bytes: None,
            on_full: OnFull::Reject,
        };
        world.put(
            "q",
            QueuePatch {
                limits: Some(limits),
                ..QueuePatch::default()
            },
        );
        world.fill("q", [0]);

        for (txn, bytes, condition) in [
            (&b"unknown"[..], number(1), "amqp:transaction:unknown-id"),
            (b"", vec![0xff], "amqp:decode-error"),
            (b"", number(1), "amqp:resource-limit-exceeded"),
        ] {
            let c = world.client(condition);
            let accepted_only = Source {
                outcomes: Symbols::one("amqp:accepted:list"),
                ..Source::default()
            };
            let link = attach(world, c, Role::Sender, accepted_only, target("q"));

            world[c].send_in(txn, link, bytes, false);
            world.run();
            assert_eq!(world[c].links[link].ended.as_deref(), Some(condition));
            assert_eq!(world[c].links[link].outcomes, []);

            world[c].close();
            world.run();
            assert!(world.pipe_of(c).closed);
        }
    });
}
