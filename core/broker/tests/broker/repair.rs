//! Operators' commands on single messages: atomicity and timing.

use crate::world::{Msg, World, each, number_of};
use packhorse_broker::{
    Command, MessageCommand, MessageReply, MessageReport, NewMessage, QueueLimits, Removal, Reply,
    Scan,
};

pub(crate) fn on(queue: &str, command: MessageCommand) -> Command {
    Command::Messages {
        queue: queue.into(),
        command,
    }
}

fn message(number: u64, durable: bool) -> NewMessage {
    NewMessage::new(Msg::new(number).durable(durable).bytes(), 0).unwrap()
}

fn browse(world: &mut World, queue: &str) -> Vec<MessageReport> {
    let scan = Scan {
        content_bytes: u64::MAX,
        ..Scan::default()
    };
    let Reply::Messages(MessageReply::Slice(slice)) =
        world.ask(on(queue, MessageCommand::Scan(scan)))
    else {
        panic!("no queue {queue}")
    };
    slice.messages
}

/// Returns the numbers in the bodies in `DLQ` and in `q`.
fn bodies(world: &mut World) -> [Vec<u64>; 2] {
    ["DLQ", "q"].map(|queue| {
        browse(world, queue)
            .iter()
            .map(|message| number_of(&message.encoded().unwrap()))
            .collect()
    })
}

/// Puts message 1 into `DLQ`. Returns the command that retries it with this body, or else moves it.
fn prepare(world: &mut World, body: Option<u64>, durable: bool) -> Command {
    world.declare("q");
    world.ask(on("DLQ", MessageCommand::Insert(vec![message(1, durable)])));
    let edited = body
        .filter(|body| *body != 1)
        .map(|body| message(body, durable).into());
    let removal = if body.is_some() {
        Removal::Retry {
            to: "q".into(),
            edited,
        }
    } else {
        Removal::Move("q".into())
    };
    on(
        "DLQ",
        MessageCommand::Remove {
            queue: world.queue("DLQ").id,
            sequences: vec![1],
            removal,
        },
    )
}

#[test]
fn a_crash_or_stop_at_any_turn_of_a_move_retry_or_edit_leaves_exactly_one_message() {
    for body in [None, Some(1), Some(2)] {
        for (turns, seed) in (0..9).flat_map(|turns| (0..4).map(move |seed| (turns, seed))) {
            each(|world| {
                let command = prepare(world, body, true);
                world.hold_store();
                let id = world.command(0, command);

                for turn in 0..turns {
                    world.turn();
                    if turn == 5 {
                        assert_eq!(world.reply(id), None, "the reply waits for the flush");
                        world.flush();
                    }
                }
                if seed == 0 {
                    world.stop();
                    world.run();
                }

                let is_confirmed = matches!(world.reply(id), Some(Reply::Messages(_)));
                world.crash(seed);
                world.free_store();

                let found = bodies(world);
                assert!(
                    found == [vec![], vec![body.unwrap_or(1)]]
                        || found == [vec![1], vec![]] && !is_confirmed,
                    "{turns} turns: {found:?}"
                );
                assert!(is_confirmed || turns < 8);
            });
        }
    }
}

#[test]
fn an_edit_that_the_target_refuses_changes_nothing() {
    for durable in [true, false] {
        each(|world| {
            let command = prepare(world, Some(2), durable);
            for (max_bytes, expected) in [(1, [vec![1], vec![]]), (1000, [vec![], vec![2]])] {
                let limits = QueueLimits {
                    max_bytes: Some(max_bytes),
                    ..QueueLimits::default()
                };
                world.ask(Command::QueueChange {
                    name: "q".into(),
                    limits,
                });
                world.ask(command.clone());
                assert_eq!(bodies(world), expected);
            }
            assert!(world.table_sizes().values().all(|size| *size == 0));
        });
    }
}

#[test]
fn a_removal_skips_held_messages_whose_age_counts_from_the_delivery() {
    each(|world| {
        world.fill("q", 1..=600);
        world.pass(5_000);
        let c = world.client("c");
        let r = world[c].receiver("q", 1);
        world.run();
        world.pass(3_000);
        assert_eq!(browse(world, "q")[0].holder.unwrap().held_ms / 1000, 3);
        let remove = MessageCommand::Remove {
            queue: world.queue("q").id,
            sequences: (1..600).collect(),
            removal: Removal::Delete,
        };
        assert_eq!(
            world.ask(on("q", remove.clone())),
            Reply::Messages(MessageReply::Done {
                messages: 598,
                stopped: None
            })
        );
        world[c].credit(r, 10);
        world.run();
        assert_eq!(world[c].numbers(r), [1, 600]);

        world.ask(Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        });
        world.fill("q", [1]);
        assert_eq!(
            world.refused(on("q", remove)),
            "queue-not-found",
            "the name has passed to another queue"
        );
    });
}

#[test]
fn a_paused_queue_serves_producers_and_browsers_but_no_consumer() {
    each(|world| {
        let c = world.client("c");
        let r = world[c].receiver("q", 10);
        let b = world[c].browser("q", 10);
        world.run();
        world.ask(on("q", MessageCommand::Pause(true)));
        world.fill("q", [1, 2]);
        assert_eq!(
            (world[c].numbers(r), world[c].numbers(b)),
            (vec![], vec![1, 2])
        );
        world.ask(on("q", MessageCommand::Pause(false)));
        assert_eq!(world[c].numbers(r), [1, 2]);
    });
}

#[test]
fn no_command_creates_a_queue_that_would_hide_a_topic() {
    each(|world| {
        world.fill("topic://t", [1]);
        world.fill("q", [2]);
        let moving = Command::QueueMove {
            from: "q".into(),
            to: "t".into(),
            limit: 1,
        };
        for command in [
            moving,
            on("t", MessageCommand::Insert(vec![message(3, true)])),
        ] {
            assert_eq!(world.refused(command), "queue-not-found");
        }
        assert_eq!((world.exists("t"), world.take("q")), (false, vec![(2, 0)]));
    });
}
