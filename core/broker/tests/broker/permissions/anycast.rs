//! A right on an anycast queue counts only together with that on its address.

use super::users;
use crate::amqp091::client::Rabbit;
use crate::schedules::{ACTION, FIVE_TIMES};
use crate::world::{World, each};
use packhorse_broker::{Command, ForwardingRule, RoutingCommand, TopicCommand};

/// Puts a queue on the address `secret`.
pub(crate) fn put_on_secret(world: &mut World, queue: &str) {
    let rule = RoutingCommand::RulePut(ForwardingRule::anycast("secret", queue, None));
    world.ask(Command::Topics(TopicCommand::Routing(rule)));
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
