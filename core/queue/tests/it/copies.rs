//! Copies that another shard records, from their reservation to its end.

use crate::rig::{DLQ, Q, Rig};
use packhorse_model::{Content, ContentFormat, Head, HeadFlags, LargeId, OnFull, Policy, Sequence};
use packhorse_queue::Input;

const LEVEL: u8 = 4;

fn reserve(rig: &mut Rig) -> Sequence {
    let head = Head {
        arrived_ms: rig.broker_ms(),
        ttl_ms: 0,
        message_format: 0,
        priority: LEVEL,
        flags: HeadFlags::PERSISTENT,
        format: ContentFormat::Amqp10,
    };
    let content = Content::Large {
        id: LargeId(1),
        length: 2 << 20,
    };
    let input = Input::ReserveCopy {
        head,
        content,
        stored: true,
        overlay: None,
    };
    rig.handle(Q, input).sequence().unwrap()
}

fn release(rig: &mut Rig, sequence: Sequence) {
    end_reservation(
        rig,
        Input::Arrived {
            level: LEVEL,
            sequence,
        },
    );
}

fn abandon(rig: &mut Rig, sequence: Sequence) {
    end_reservation(
        rig,
        Input::Abandon {
            level: LEVEL,
            sequence,
        },
    );
}

fn end_reservation(rig: &mut Rig, input: Input<'_>) {
    rig.handle(Q, input);
    rig.handle(Q, Input::Durable { up_to: rig.durable });
    rig.flush();
}

#[test]
fn nothing_overtakes_a_reserved_copy() {
    let mut rig = Rig::new(10);
    let first = reserve(&mut rig);
    rig.send(Q, 1, LEVEL, false);
    rig.send(Q, 2, LEVEL, true);
    let second = reserve(&mut rig);

    release(&mut rig, second);
    assert_eq!(rig.queue(Q).ready(), 0);
    assert_eq!(rig.queue(Q).entries().count_unflushed(), 4);

    release(&mut rig, first);
    assert_eq!(rig.queue(Q).ready(), 4);
    assert!(!rig.queue(Q).entries().awaits_copy());
}

#[test]
fn a_purge_removes_the_messages_behind_a_reserved_copy() {
    let mut rig = Rig::new(10);
    let copy = reserve(&mut rig);
    rig.send(Q, 1, LEVEL, true);
    rig.flush();

    rig.purge(Q);
    rig.flush();
    rig.send(Q, 2, LEVEL, true);
    abandon(&mut rig, copy);

    assert_eq!(rig.drain(Q, 1), [(2, 0)]);
}

#[test]
fn a_copy_pushes_the_oldest_message_out_only_when_it_is_released() {
    let mut rig = Rig::new(10);
    let mut policy = Policy::default();
    policy.queue.limits.max_messages = Some(2);
    policy.queue.limits.on_full = OnFull::DropOldest;
    rig.set_policy(policy);
    rig.send_all(2);

    let refused = reserve(&mut rig);
    let stored = reserve(&mut rig);
    rig.flush();
    abandon(&mut rig, refused);
    assert_eq!(rig.queue(DLQ).ready(), 0);

    release(&mut rig, stored);
    assert_eq!(rig.queue(DLQ).ready(), 1);
    assert_eq!(rig.queue(Q).ready(), 2);
}
