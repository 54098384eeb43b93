//! `sole-connection-for-container` and its two policies.

use crate::permissions::users;
use crate::world::{P, World, each, each_with};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{
    Map, Open, PROTOCOL_HEADER, Symbols, ValueWriter, put_symbol, put_uint,
};

const OPENED: [&str; 2] = ["open", "begin"];
const REFUSED: [&str; 2] = ["open", "close amqp:invalid-field"];

/// Writes everything up to `begin`, for the container `app`.
fn dial(world: &mut World, user: &str, policy: u32) -> P {
    dial_as(world, "app", user, policy)
}

pub(crate) fn dial_as(world: &mut World, container_id: &str, user: &str, policy: u32) -> P {
    let mut properties = Vec::new();
    ValueWriter::map(&mut properties, |map| {
        put_symbol(map.next(), "sole-connection-enforcement-policy");
        put_uint(map.next(), policy);
    });
    let open = Open {
        container_id,
        desired_capabilities: Symbols::one("sole-connection-for-container"),
        properties: Map::from_encoded(&properties, &Limits::default())
            .ok()
            .filter(|_| policy > 0),
        ..Open::default()
    };
    let p = world.peer();
    world[p].login("PLAIN", Some(format!("\0{user}\0secret").as_bytes()));
    world[p].raw(&PROTOCOL_HEADER);
    world[p].frame(0, |out| open.encode(out));
    world[p].begin(100);
    p
}

pub(crate) fn frames(world: &mut World, p: P) -> Vec<String> {
    world.run();
    world[p]
        .said()
        .into_iter()
        .filter(|frame| {
            ["open", "begin", "close"]
                .iter()
                .any(|name| frame.starts_with(name))
        })
        .collect()
}

fn mentions(world: &mut World, p: P, text: &str) -> bool {
    world.run();
    String::from_utf8_lossy(&world[p].frames.concat()).contains(text)
}

#[test]
fn a_second_connection_is_refused_until_the_first_closes() {
    // The longest name must leave room for the capabilities in a frame of 512 bytes.
    each_with(
        |config| config.broker_name = "n".repeat(255),
        |world| {
            let first = dial(world, "ann", 0);
            assert_eq!(frames(world, first), OPENED);
            let second = dial(world, "ann", 0);
            world.run();
            world.pass(1_000);
            assert!(
                mentions(world, second, "amqp:connection-establishment-failed")
                    && mentions(world, second, "container-id")
            );
            assert_eq!(frames(world, second), REFUSED);
            world[first].close();
            assert_eq!(frames(world, first), ["close"]);
            let third = dial(world, "ann", 0);
            assert_eq!(frames(world, third), OPENED);
        },
    );
}

#[test]
fn of_several_waiting_connections_one_gets_the_id_of_a_lost_holder() {
    each(|world| {
        let holder = world.client("app");
        let rivals = [(); 3].map(|()| dial(world, "ann", 0));
        world.run();
        world.kill(holder);
        world.run();
        world.pass(1_000);
        let mut results = rivals.map(|p| frames(world, p));
        results.sort();
        assert_eq!(results, [OPENED, REFUSED, REFUSED]);
    });
}

#[test]
fn policy_1_closes_older_connections_and_returns_their_messages() {
    each(|world| {
        world.fill("q", [1]);
        let old = [world.client("app"), world.client("app")];
        world[old[0]].receiver("q", 1);
        world.run();
        let first = dial(world, "ann", 1);
        assert_eq!(frames(world, first), OPENED);
        assert!(
            old.iter()
                .all(|c| world[*c].closed.as_deref() == Some("amqp:resource-locked"))
        );
        assert_eq!(world.take("q"), [(1, 1)]);
        let second = dial(world, "ann", 1);
        assert!(mentions(world, first, "sole-connection-enforcement"));
        assert_eq!(frames(world, second), OPENED);
    });
}

#[test]
fn another_user_or_an_unknown_policy_cannot_take_the_id() {
    each(|world| {
        world.set_users(users(&[("ann", ""), ("eve", "")]));
        let holder = dial(world, "ann", 1);
        assert_eq!(frames(world, holder), OPENED);
        for (user, policy) in [("eve", 1), ("ann", 2)] {
            let rival = dial(world, user, policy);
            world.run();
            world.pass(1_000);
            assert_eq!(frames(world, rival), REFUSED);
        }
        assert!(frames(world, holder).is_empty());
    });
}

#[test]
fn an_exclusive_id_also_keeps_out_a_connection_that_does_not_ask() {
    each(|world| {
        let holder = dial(world, "ann", 0);
        assert_eq!(frames(world, holder), OPENED);
        let other = world.peer();
        world[other].hello("app");
        world.run();
        world.pass(1_000);
        assert!(mentions(
            world,
            other,
            "amqp:connection-establishment-failed"
        ));
        assert_eq!(frames(world, other), REFUSED);
    });
}

#[test]
fn the_policy_of_the_holder_prevails() {
    each(|world| {
        let first = dial(world, "ann", 1);
        assert_eq!(frames(world, first), OPENED);
        let second = dial(world, "ann", 0);
        assert_eq!(frames(world, second), OPENED);
        assert_eq!(frames(world, first), ["close amqp:resource-locked"]);
        let third = dial(world, "ann", 1);
        world.run();
        world.pass(1_000);
        assert_eq!(frames(world, third), REFUSED);
        assert!(frames(world, second).is_empty());
    });
}
