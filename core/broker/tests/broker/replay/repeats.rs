//! Repeating a replay never puts a second copy of a message beside the first.

use super::{complete, consume, replay_with};
use crate::timers::take;
use crate::world::{Msg, World, each};
use packhorse_broker::Command;

fn replay_acknowledged() -> Command {
    replay_with(|request| request.outcomes = vec!["acknowledged".into()])
}

fn acknowledge_first(world: &mut World) {
    let client = world.client("one");
    let receiver = world[client].receiver("q", 1);
    world.run();
    world[client].accept(receiver, 0);
    world.pass(10);
    world[client].close();
    world.pass(10);
}

#[test]
fn a_replay_skips_the_messages_whose_copies_are_waiting() {
    each(|world| {
        consume(world, (0..3).map(Msg::new));
        complete(world, replay_acknowledged());
        world.crash(1);

        for _ in 0..2 {
            let report = complete(world, replay_acknowledged());
            let detail = report.detail.unwrap();
            assert_eq!(report.total, 0);
            assert!(detail.starts_with("3 messages were skipped"), "{detail}");
        }
        assert_eq!(take(world, "q"), [0, 1, 2]);
    });
}

#[test]
fn a_replay_by_outcome_takes_each_message_once_after_its_copies_have_left() {
    each(|world| {
        consume(world, (0..3).map(Msg::new));
        for _ in 0..3 {
            world.pass(100);
            complete(world, replay_acknowledged());
            assert_eq!(take(world, "q"), [0, 1, 2]);
        }
    });
}

#[test]
fn a_replay_repeats_only_the_copies_that_have_left() {
    each(|world| {
        consume(world, (0..3).map(Msg::new));
        complete(world, replay_acknowledged());
        acknowledge_first(world);

        assert_eq!(complete(world, replay_acknowledged()).messages, 1);
        assert_eq!(take(world, "q"), [1, 2, 0]);
    });
}

#[test]
fn a_wider_replay_adds_the_rest_and_a_repeated_one_all() {
    each(|world| {
        consume(world, (0..3).map(Msg::new));
        complete(world, replay_with(|request| request.sequences = vec![2]));
        complete(world, replay_acknowledged());
        complete(world, replay_with(|request| request.is_repeated = true));
        assert_eq!(take(world, "q"), [1, 0, 2, 0, 1, 2]);
    });
}

#[test]
fn a_replay_that_has_skipped_messages_is_not_repeated_either() {
    each(|world| {
        consume(world, (0..3).map(Msg::new));
        complete(world, replay_with(|request| request.sequences = vec![1]));
        assert_eq!(complete(world, replay_acknowledged()).messages, 2);
        assert_eq!(complete(world, replay_acknowledged()).messages, 0);

        // The first replay has no copy left in the queue, but the second has.
        acknowledge_first(world);
        assert_eq!(complete(world, replay_acknowledged()).messages, 1);
        assert_eq!(complete(world, replay_acknowledged()).messages, 0);
        assert_eq!(take(world, "q"), [1, 2, 0]);
    });
}
