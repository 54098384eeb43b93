//! The cost of selectors, in messages examined.

use packhorse_model::{
    BrokerId, Content, ContentFormat, Head, HeadFlags, Now, Origin, QueueId, QueueName,
    QueueSettings, Resident, ReturnCause,
};
use packhorse_queue::{
    ConsumerId, ConsumerOptions, Contents, Effect, Enqueue, Input, Inspected, Queue, Turn,
};
use packhorse_selector::{Field, Fields, Selector, Value};
use packhorse_store::{Batch, Ticket};

const BACKLOG: u64 = 10_000;

/// Every field of a message has its length as value.
struct Lengths(u64);

impl Fields for Lengths {
    fn get(&self, _: Field<'_>) -> Value<'_> {
        Value::Integer(self.0.cast_signed())
    }
}

impl Contents for Lengths {
    fn inspect(&mut self, message: Inspected<'_>, read: &mut dyn FnMut(&dyn Fields)) {
        read(&Lengths(message.content.length()));
    }

    fn has_visited(&self, _: &Origin, _: BrokerId) -> bool {
        false
    }
}

fn turn(batch: &mut Batch) -> Turn<'_> {
    Turn {
        now: Now::default(),
        broker_ms: 0,
        ticket: Ticket(1),
        batch,
        oldest_resident: 1,
        short: false,
        refusal_ends_ms: 0,
    }
}

fn handle(queue: &mut Queue, input: Input<'_>) {
    queue.handle(input, &mut turn(&mut Batch::default()), &mut Vec::new());
}

fn send(queue: &mut Queue, x: u64) {
    let flags = HeadFlags::default();
    let format = ContentFormat::Amqp10;
    let head = Head {
        arrived_ms: 0,
        ttl_ms: 0,
        message_format: 0,
        priority: 4,
        flags,
        format,
    };
    let content = Content::Body(Resident {
        buffer: 1,
        offset: 0,
        length: x as u32,
    });

    handle(
        queue,
        Input::Enqueue(Enqueue {
            head,
            content,
            stored: None,
            overlay: None,
        }),
    );
}

fn backlog() -> Queue {
    let mut queue = Queue::new(
        QueueId(1),
        QueueName::new("q").unwrap(),
        QueueSettings::default(),
        1,
        1 << 30,
        false,
    );
    (0..BACKLOG).for_each(|_| send(&mut queue, 0));
    queue
}

fn subscribe(queue: &mut Queue, id: u64, selector: &str) {
    let consumer = ConsumerId(id);
    let options = ConsumerOptions {
        selector: Some(Selector::parse(selector).unwrap().into()),
        ..ConsumerOptions::default()
    };
    handle(
        queue,
        Input::Subscribe {
            consumer,
            pre_settled: true,
        },
    );
    queue.subscribers_mut().set_options(consumer, options);
    handle(
        queue,
        Input::Credit {
            consumer,
            limit: 10,
        },
    );
}

/// Dispatches until the queue is idle, and returns who got a message.
fn dispatch(queue: &mut Queue) -> Vec<u64> {
    let mut out = Vec::new();
    let mut has_more = true;

    while has_more {
        let before = queue.indexed().matching_stats().examined_total;
        has_more = queue.dispatch_with(
            &mut Lengths(0),
            &mut turn(&mut Batch::default()),
            64,
            &mut out,
        );
        assert!(
            queue.indexed().matching_stats().examined_total - before <= 256,
            "a dispatch is one short slice"
        );
    }

    out.iter()
        .filter_map(|effect| {
            if let Effect::Deliver(one) = effect {
                Some(one.consumer.0)
            } else {
                None
            }
        })
        .collect()
}

#[test]
fn a_message_costs_the_same_for_any_number_of_consumers() {
    for (selector, reads) in [("x = ID", 2), ("x > 0", 1)] {
        let mut queue = backlog();
        (1..=1_000)
            .for_each(|id| subscribe(&mut queue, id, &selector.replace("ID", &id.to_string())));
        let mut served = Vec::new();
        for x in 1..=1_000 {
            send(&mut queue, x);
            served.extend(dispatch(&mut queue));
        }
        served.sort_unstable();
        assert_eq!(served, Vec::from_iter(1..=1_000), "{selector}");
        assert_eq!(
            queue.indexed().matching_stats().examined_total,
            BACKLOG + reads * 1_000,
            "{selector}"
        );
    }
}

#[test]
fn short_lived_consumers_do_not_examine_the_backlog_again() {
    for (selector, reads) in [("x = ID", 2), ("x > 0", 1)] {
        let mut queue = backlog();
        for id in 1..=200 {
            send(&mut queue, id);
            subscribe(&mut queue, id, &selector.replace("ID", &id.to_string()));
            assert_eq!(dispatch(&mut queue), [id]);
            handle(
                &mut queue,
                Input::Unsubscribe {
                    consumer: ConsumerId(id),
                    cause: ReturnCause::Unseen,
                },
            );
            assert!(dispatch(&mut queue).is_empty());
        }
        assert_eq!(
            queue.indexed().matching_stats().examined_total,
            BACKLOG + reads * 200,
            "{selector}"
        );
        assert_eq!(queue.audit(), Ok(()));
    }
}

#[test]
fn a_long_search_does_not_hold_up_other_consumers() {
    let mut queue = backlog();
    let mut out = Vec::new();
    subscribe(&mut queue, 1, "x > 0");
    subscribe(&mut queue, 2, "x = 0");
    while out.len() < 10 {
        assert!(queue.dispatch_with(
            &mut Lengths(0),
            &mut turn(&mut Batch::default()),
            64,
            &mut out
        ));
    }
    assert!(queue.indexed().matching_stats().examined_total < BACKLOG / 2);
}
