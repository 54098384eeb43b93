//! A message that an operator puts into a last-value queue keeps its age.

use super::take;
use crate::amqp091::client::Rabbit;
use crate::matching::{configure, send, tagged};
use crate::repair::on;
use crate::world::{World, each, paged};
use packhorse_broker::{Command, MessageCommand, NewMessage, Removal};

/// Sends values of the key 7, and rejects them from the newest to the oldest.
fn dead_letter(world: &mut World, numbers: &[u64]) {
    let client = world.client("worker");
    let link = world[client].receiver("q", numbers.len() as u32);
    world.run();
    send(world, numbers.iter().map(|number| tagged(*number, 7)));

    for at in (0..numbers.len()).rev() {
        world[client].reject(link, at, "app:failed", "bad price");
        world.run();
    }
    world[client].close();
    world.run();
}

fn retry(world: &mut World, sequences: &[u64], edited: Option<NewMessage>) {
    let command = MessageCommand::Remove {
        queue: world.queue("DLQ").id,
        sequences: sequences.into(),
        removal: Removal::Retry {
            to: "q".into(),
            edited: edited.map(Into::into),
        },
    };
    world.ask(on("DLQ", command));
    world.run();
}

fn letters(world: &mut World) -> Vec<u64> {
    let letters = world.take("DLQ").into_iter();
    letters.map(|(number, _)| number).collect()
}

#[test]
fn a_retried_value_does_not_replace_a_newer_one_and_stays_a_dead_letter() {
    for pause_ms in [0, 1_000] {
        for is_edited in [false, true] {
            each(|world| {
                configure(world, "last_value_key", "x");
                dead_letter(world, &[1]);
                world.pass(pause_ms);
                send(world, [tagged(2, 7)]);
                world.pass(pause_ms);

                let edited = NewMessage::new(tagged(1, 7).durable(true).bytes(), 0).unwrap();
                retry(world, &[1], is_edited.then_some(edited));
                world.crash(1);

                assert_eq!((take(world), letters(world)), (vec![2], vec![1]));
            });
        }
    }
}

#[test]
fn retried_values_keep_their_original_order() {
    each(|world| {
        configure(world, "last_value_key", "x");
        dead_letter(world, &[1, 2]);
        retry(world, &[1, 2], None);

        assert_eq!((take(world), letters(world)), (vec![2], vec![1]));
    });
}

#[test]
fn a_new_value_replaces_a_retried_one() {
    each(|world| {
        configure(world, "last_value_key", "x");
        dead_letter(world, &[1]);
        retry(world, &[1], None);
        send(world, [tagged(2, 7)]);

        assert_eq!((take(world), letters(world)), (vec![2], vec![]));
    });
}

#[test]
fn of_a_moved_and_a_paged_value_the_later_one_stays() {
    paged(
        |_| {},
        |world| {
            configure(world, "last_value_key", "x");
            let client = world.client("parker");
            let parked = world[client].sender("parked");
            world[client].send(parked, tagged(1_000, 50).bytes());
            world.pass(1_000);
            send(world, (0..200).map(|number| tagged(number, number)));
            world.pass(1_000);
            world[client].send(parked, tagged(2_000, 100).bytes());
            world.pass(1_000);
            assert!(world.resident_entries() < 100);

            world.ask(Command::QueueMove {
                from: "parked".into(),
                to: "q".into(),
                limit: 2,
            });
            world.run();

            let kept = (0..200).filter(|number| *number != 100).chain([2_000]);
            assert_eq!(take(world), Vec::from_iter(kept));
            assert_eq!(letters(world), [1_000, 100]);
        },
    );
}

#[test]
fn a_value_that_returns_from_a_retry_queue_deletes_no_newer_one() {
    each(|world| {
        let to = |queue| format!("x-dead-letter-exchange= x-dead-letter-routing-key={queue}");
        let queues = format!(
            "queue q {}; queue wait x-message-ttl=500 {}",
            to("wait"),
            to("q")
        );
        Rabbit::connect(world).expect(world, &queues, "");
        configure(world, "last_value_key", "x");

        dead_letter(world, &[1]);
        send(world, [tagged(2, 7)]);
        world.pass(2_000);
        assert_eq!(take(world), [2, 1]);
    });
}

#[test]
fn an_imported_value_stays_old_when_it_is_moved() {
    each(|world| {
        configure(world, "last_value_key", "x");
        world.declare("parked");
        send(world, [tagged(2, 7)]);
        world.pass(1_000);

        let mut message = NewMessage::new(tagged(1, 7).durable(true).bytes(), 0).unwrap();
        message.imported_ms = Some(1_700_000_000_000);
        world.ask(on("parked", MessageCommand::Insert([message].into())));
        world.ask(Command::QueueMove {
            from: "parked".into(),
            to: "q".into(),
            limit: 1,
        });
        world.run();

        assert_eq!((take(world), letters(world)), (vec![2], vec![1]));
    });
}

#[test]
fn an_imported_value_does_not_replace_a_waiting_one() {
    each(|world| {
        configure(world, "last_value_key", "x");
        send(world, [tagged(2, 7)]);

        let imported = [tagged(1, 7), tagged(3, 8), tagged(4, 8)].map(|message| {
            let mut message = NewMessage::new(message.durable(true).bytes(), 0).unwrap();
            message.imported_ms = Some(1_700_000_000_000);
            message
        });
        world.ask(on("q", MessageCommand::Insert(imported.into())));
        world.run();

        assert_eq!((take(world), letters(world)), (vec![2, 4], vec![1]));
    });
}
