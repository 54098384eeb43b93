//! A right on an anycast queue counts only together with that on its address.

use super::{DENIED, connect, state, users};
use crate::amqp091::client::Rabbit;
use crate::schedules::{ACTION, FIVE_TIMES};
use crate::world::{World, each};
use packhorse_access::Regex;
use packhorse_broker::{Command, ForwardingRule, RoutingCommand};
use packhorse_model::Host;

/// Puts a queue on the address `secret`.
pub(crate) fn put_on_secret(world: &mut World, queue: &str) {
    let rule = RoutingCommand::RulePut(ForwardingRule::anycast("secret", queue, None));
    world.ask(Command::Routing(rule));
}

#[test]
fn dead_letters_and_transactions_end_with_the_right_on_the_address() {
    each(|world| {
        world.declare("target");
        put_on_secret(world, "target");
        world.set_users(users(&[("ann", "")]));

        let mut c = Rabbit::connect_as(world, "ann");
        let route = "x-dead-letter-exchange= x-dead-letter-routing-key=target";
        c.expect(world, &format!("queue q x-message-ttl=1000 {route}"), "");
        c.expect(world, "send - q x; transacted; send - target y", "");

        world.set_users(users(&[("ann", "q=all target=all")]));
        c.expect(world, "commit", "406");
        world.pass(2_000);
        assert_eq!(["target", "DLQ"].map(|queue| world.counts(queue).0), [0, 1]);
    });
}

#[test]
fn browsing_a_schedule_needs_the_right_on_the_address() {
    each(|world| {
        let send = format!("SEND destination:q {FIVE_TIMES} receipt:1|x");
        world.stomp("").expect(world, &send, "RECEIPT 1");
        world.set_users(users(&[("ann", "ActiveMQ.#=send q=all r=all")]));

        let ann = world.stomp("login:ann passcode:secret");
        let browse = format!("{ACTION}:BROWSE reply-to:r");
        ann.expect(world, "SUBSCRIBE id:0 destination:r", "");
        ann.expect(world, &browse, "x");

        put_on_secret(world, "q");
        ann.expect(world, &browse, "");
    });
}

#[test]
fn open_links_need_the_right_on_a_new_address() {
    each(|world| {
        world.declare("q");
        let mut all = users(&[("ann", "q=all"), ("bob", ""), ("rex", "other=send")]);
        let rex = all.get_mut("rex").unwrap();
        rex.grant_regex(Host::DEFAULT, Regex::stored("^q$"), "send".parse().unwrap())
            .unwrap();
        world.set_users(all);

        let mut links = Vec::new();
        for (user, expected) in [("ann", DENIED), ("bob", "open")] {
            let (c, _) = connect(world, user);
            for link in [world[c].sender("q"), world[c].receiver("q", 0)] {
                assert_eq!(state(world, c, link), "open");
                links.push((c, link, expected));
            }
        }
        let mut rex = Rabbit::connect_as(world, "rex");
        rex.expect(world, "send - q x", "");

        put_on_secret(world, "q");
        for (c, link, expected) in links {
            assert_eq!(state(world, c, link), expected);
        }
        rex.expect(world, "send - q y", "403");
    });
}
