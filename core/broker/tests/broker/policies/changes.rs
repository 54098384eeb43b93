//! A change is put in force in slices, and answered when it is complete.

use super::put;
use crate::amqp091::client::Rabbit;
use crate::world::{World, with_shards};
use packhorse_broker::{Command, Reply};

/// Returns a queue's length limit after as few turns as possible.
fn limit_now(world: &mut World, name: &str) -> Option<u64> {
    match world.ask_ahead_of_mail(Command::QueueGet { name: name.into() }) {
        Reply::Queue(report) => report.settings.limits.max_messages,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn queues_answer_while_a_change_is_applied_and_its_reply_waits_for_the_last() {
    with_shards(2, |world| {
        let queues = String::from_iter((0..1_000).map(|number| format!("queue q{number};")));
        Rabbit::connect(world).expect(world, &queues, "");

        let change = world.command(0, put("p # max-length=7"));
        world.turn();
        assert_eq!(limit_now(world, "q0"), Some(7));
        assert_eq!(limit_now(world, "q999"), None);

        let reply = (0..1_000).find_map(|_| {
            world.turn();
            world.reply(change)
        });
        assert!(matches!(reply, Some(Reply::Routing(_))), "{reply:?}");
        assert_eq!(limit_now(world, "q999"), Some(7));
        assert_eq!(limit_now(world, "q998"), Some(7));
    });
}
