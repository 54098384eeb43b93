//! The cases. Each takes a route and a number of shards.

use super::producers::{Decision, Message, Outcome};
use super::rig::{Rig, with_route};
use super::route::{MIDDLE, OnReject, Route, Source};
use packhorse_broker::{OnFull, Reply};
use std::cell::Cell;

const SMALL: usize = 100;
const MEDIUM: usize = 20_000;
const LARGE: usize = (1 << 20) + 5_000;

/// The number of messages at which a target is full.
const LIMIT: usize = 2;
/// The targets other than [`MIDDLE`].
const OTHERS: [usize; 2] = [0, 2];
/// A sweep over the steps of a send that has not ended after this many never will.
const MAX_STEPS: usize = 200;

/// Each target gets each message once, whole and in order.
pub(super) fn order(route: Route, shards: usize) {
    from_each_shard(route, shards, |rig| {
        let messages = rig.messages(&[SMALL, SMALL, MEDIUM, SMALL].repeat(4));
        let mut requests = Vec::new();
        if route.source == Source::Http {
            // Concurrent requests have no order.
            for message in messages.chunks(1) {
                rig.send_confirmed(message);
            }
        } else {
            for burst in messages.chunks(3) {
                requests.extend(rig.send(burst));
                rig.world.turn();
            }
        }

        rig.expect_confirms(&requests);
        assert_eq!(rig.take_all(), in_all(&messages));
    });
}

/// A producer's messages keep their order in a target, whether they are routed or sent directly.
pub(super) fn order_with_direct_sends(mut route: Route, shards: usize) {
    if route.source == Source::Amqp10 {
        // Two links would be two producers.
        route.source = Source::Amqp10Relay;
    }
    let direct = route.targets()[MIDDLE].queue();

    from_each_shard(route, shards, |rig| {
        let messages = rig.messages(&[SMALL; 12]);
        let mut routed = Vec::new();
        let mut requests = Vec::new();
        for burst in messages.chunks(3) {
            requests.push(rig.send_to(route.address(), burst[0]));
            requests.push(rig.send_to(&direct, burst[1]));
            requests.push(rig.send_to(route.address(), burst[2]));
            routed.extend([burst[0], burst[2]]);
            rig.world.turn();
        }
        rig.expect_confirms(&requests);

        let mut expected = in_all(&routed);
        expected[MIDDLE] = numbers(&messages);
        assert_eq!(rig.take_all(), expected);
    });
}

/// After a crash, a confirmed message is in all targets, and any other in all or in none.
pub(super) fn crash(route: Route, shards: usize) {
    for shard in 0..shards {
        crash_during_sends(route, shards, shard, &[SMALL, SMALL]);
    }
}

pub(super) fn large_crash(route: Route, shards: usize) {
    crash_during_sends(route, shards, 1, &[LARGE]);
}

fn crash_during_sends(route: Route, shards: usize, shard: usize, lengths: &[usize]) {
    at_each_flush(route, shards, shard, |rig, run_to_crash| {
        let messages = rig.messages(lengths);
        let requests = rig.send(&messages);
        let is_complete = run_to_crash(rig);
        let outcomes = rig.outcomes(&requests);
        crash_and_recover(rig);

        assert_all_or_none(&take_all_after_retries(rig, route), &messages, &outcomes);
        if is_complete {
            assert_eq!(outcomes, vec![Outcome::Confirmed; messages.len()]);
        }
    });
}

/// A resend with a duplicate id is confirmed and adds no copy: from any shard, after a restart, and
/// after the original is consumed.
pub(super) fn resend(route: Route, shards: usize) {
    with_route(route, shards, |rig| {
        let messages = with_ids(rig.messages(&[SMALL; 3]));
        for shard in 0..shards {
            rig.connect(shard);
            rig.send_confirmed(&messages[..1]);
            rig.send_confirmed(&messages[..1]);
        }

        rig.world.restart();
        rig.connect(1);
        rig.send_confirmed(&messages[..2]);
        assert_eq!(rig.take_all(), in_all(&messages[..2]));

        crash_and_recover(rig);
        rig.connect(2);
        rig.send_confirmed(&messages);
        assert_eq!(rig.take_all(), in_all(&messages[2..]));
    });
}

/// Dropping a large duplicate frees its file, and leaves that of the original.
pub(super) fn large_resend(route: Route, shards: usize) {
    with_route(route, shards, |rig| {
        let messages = with_ids(rig.messages(&[LARGE]));
        rig.send_confirmed(&messages);
        rig.send_confirmed(&messages);

        rig.world.restart();
        rig.connect(1);
        rig.send_confirmed(&messages);
        assert_eq!(rig.take_all(), in_all(&messages));
        assert_eq!(rig.world.memory.large_files(), 0);
    });
}

/// Whatever a crash has left of a message with a duplicate id, its resend leaves one copy in each
/// target.
pub(super) fn resend_after_crash(route: Route, shards: usize) {
    for shard in (0..shards).step_by(2) {
        at_each_flush(route, shards, shard, |rig, run_to_crash| {
            let messages = with_ids(rig.messages(&[SMALL]));
            rig.send(&messages);
            run_to_crash(rig);
            crash_and_recover(rig);

            rig.connect(shard + 1);
            rig.send_confirmed(&messages);
            assert_eq!(rig.take_all(), in_all(&messages));
        });
    }
}

/// A full target that blocks holds back the producer. Once it has capacity, all messages arrive.
pub(super) fn blocking_target(route: Route, shards: usize) {
    from_each_shard(route, shards, |rig| {
        route.limit(rig.world, LIMIT as u64, OnFull::Block);
        let messages = rig.messages(&[SMALL; 3 * LIMIT]);
        let mut requests = Vec::new();
        for message in messages.chunks(1) {
            requests.extend(rig.send(message));
            rig.settle();
        }

        let full = rig.world.queue(&route.targets()[MIDDLE].queue());
        assert!(full.counters.depth >= LIMIT as u64);
        if !route.source.is_deferred() {
            let outcomes = rig.outcomes(&requests);
            for target in OTHERS {
                assert_has_confirmed(rig.consume(target), &messages, &outcomes);
            }
            let outcomes = rig.outcomes(&requests);
            assert_eq!(outcomes[0], Outcome::Confirmed);
            assert_eq!(outcomes.last(), Some(&Outcome::Pending), "{outcomes:?}");
        }

        consume_until_idle(rig);
        rig.expect_confirms(&requests);
        assert_eq!(take_all_after_retries(rig, route), in_all(&messages));
    });
}

/// A full target that rejects has the effect that the route promises, until it has capacity.
pub(super) fn rejecting_target(route: Route, shards: usize) {
    from_each_shard(route, shards, |rig| reject_at_limit(rig, route, SMALL));
}

pub(super) fn large_rejecting_target(route: Route, shards: usize) {
    with_route(route, shards, |rig| {
        reject_at_limit(rig, route, LARGE);
        assert_eq!(rig.world.memory.large_files(), 0);
    });
}

fn reject_at_limit(rig: &mut Rig<'_>, route: Route, length: usize) {
    route.limit(rig.world, LIMIT as u64, OnFull::Reject);
    let messages = rig.messages(&[SMALL, SMALL, length]);
    let (fitting, excess) = messages.split_at(LIMIT);
    rig.send_confirmed(fitting);
    for target in OTHERS {
        rig.consume(target);
    }

    let requests = rig.send(excess);
    rig.settle();
    let (outcome, expected) = match route.on_reject {
        OnReject::NoneKeeps => (Outcome::Refused, in_all(fitting)),
        OnReject::OthersKeep => (
            Outcome::Refused,
            [&messages[..], fitting, &messages[..]].map(numbers),
        ),
        OnReject::Retried => (Outcome::Confirmed, in_all(&messages)),
    };
    assert_eq!(rig.outcomes(&requests), [outcome]);
    let full = rig.world.queue(&route.targets()[MIDDLE].queue());
    assert_eq!(full.counters.depth, LIMIT as u64);

    consume_until_idle(rig);
    assert_eq!(take_all_after_retries(rig, route), expected);

    let later = rig.messages(&[SMALL]);
    rig.send_confirmed(&later);
    assert_eq!(rig.take_all(), in_all(&later));
}

/// Whenever a target is deleted, each send is answered, the other targets keep all that is
/// confirmed, and the route goes on working.
pub(super) fn deleted_target(route: Route, shards: usize) {
    delete_during_sends(route, shards, &[SMALL; 3]);
}

pub(super) fn large_deleted_target(route: Route, shards: usize) {
    delete_during_sends(route, shards, &[LARGE]);
}

fn delete_during_sends(route: Route, shards: usize, lengths: &[usize]) {
    sweep(route, shards, |rig, turns| {
        rig.connect(turns);
        let mut messages = rig.messages(lengths);
        let requests = rig.send(&messages);
        let is_complete = !rig.run_turns(turns);

        let reply = rig.world.ask_at(0, route.targets()[MIDDLE].deletion());
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
        rig.settle();
        let mut outcomes = rig.outcomes(&requests);
        assert!(!outcomes.contains(&Outcome::Pending), "{outcomes:?}");

        let later = rig.messages(&[SMALL]);
        rig.send_confirmed(&later);
        messages.extend(later);
        outcomes.push(Outcome::Confirmed);

        // After a restart, the bodies come from the store.
        rig.world.restart();
        let kept = OTHERS.map(|target| take_after_retries(rig, route, target));
        assert_all_or_none(&kept, &messages, &outcomes);
        is_complete
    });
}

/// A large message keeps its place, and stays whole until the last target has delivered it.
pub(super) fn large_restart(route: Route, shards: usize) {
    with_route(route, shards, |rig| {
        for first in 0..3 {
            rig.connect(first);
            let messages = rig.messages(&[SMALL, LARGE, SMALL]);
            rig.send_confirmed(&messages);

            for target in first..first + 3 {
                assert_eq!(rig.take(target % 3), numbers(&messages));
                rig.world.restart();
            }
            assert_eq!(rig.world.memory.large_files(), 0);
        }
    });
}

/// No target gets a transaction's messages before the commit or after a rollback. A commit reaches
/// all targets.
pub(super) fn transaction(route: Route, shards: usize) {
    from_each_shard(route, shards, |rig| roll_back_then_commit(rig, MEDIUM));
}

pub(super) fn large_transaction(route: Route, shards: usize) {
    with_route(route, shards, |rig| {
        roll_back_then_commit(rig, LARGE);
        assert_eq!(rig.world.memory.large_files(), 0);
    });
}

fn roll_back_then_commit(rig: &mut Rig<'_>, length: usize) {
    for decision in [Decision::Rollback, Decision::Commit] {
        let messages = rig.messages(&[SMALL, length, SMALL]);
        rig.begin();
        rig.send(&messages);
        rig.settle();
        assert_eq!(rig.take_all(), in_all(&[]));

        let request = rig.end(decision);
        rig.expect_confirms(&[request]);
        if decision == Decision::Commit {
            assert_eq!(rig.take_all(), in_all(&messages));
        }
    }
}

/// After a crash, all messages of a transaction are in all targets, or none is in any.
pub(super) fn transaction_crash(route: Route, shards: usize) {
    for shard in (0..shards).rev().step_by(2) {
        at_each_flush(route, shards, shard, |rig, run_to_crash| {
            let messages = rig.messages(&[SMALL, SMALL]);
            rig.begin();
            rig.send(&messages);
            rig.world.run();

            let commit = rig.end(Decision::Commit);
            let is_complete = run_to_crash(rig);
            let is_confirmed = rig.outcomes(&[commit]) == [Outcome::Confirmed];
            assert!(is_confirmed || !is_complete, "the commit is confirmed");
            crash_and_recover(rig);

            let kept = take_all_after_retries(rig, route);
            if is_confirmed || kept != in_all(&[]) {
                assert_eq!(kept, in_all(&messages));
            }
        });
    }
}

/// The targets share one stored body.
pub(super) fn stored_once(route: Route, shards: usize) {
    from_each_shard(route, shards, |rig| {
        let messages = rig.messages(&[MEDIUM]);
        let writes = count_body_writes(rig, messages[0]);

        // In a round or a transaction, a topic among the targets stores the message first.
        let waits_in_topic = matches!(route.fan_out, super::FanOut::MixedComposite)
            && (shards > 1 || route.source == Source::OpenWire);
        let most = route.body_writes() + usize::from(waits_in_topic);
        assert!(
            (1..=most).contains(&writes),
            "{writes} writes, limit {most}"
        );

        rig.world.restart();
        assert_eq!(rig.take_all(), in_all(&messages));
    });
}

/// The targets share one file.
pub(super) fn large_stored_once(route: Route, shards: usize) {
    with_route(route, shards, |rig| {
        let messages = rig.messages(&[LARGE]);
        let writes = count_body_writes(rig, messages[0]);
        let files = rig.world.memory.large_files();
        let most = route.body_writes() + usize::from(route.source.spools_large_bodies());
        assert!(
            files == route.stored_bodies() && writes <= most,
            "{files} files and {writes} writes, limit {most}"
        );
        assert_eq!(rig.take_all(), in_all(&messages));
    });
}

/// Sends a message, and returns how many times its length the store was given.
fn count_body_writes(rig: &mut Rig<'_>, message: Message) -> usize {
    let before = rig.world.body_bytes_written();
    rig.send_confirmed(&[message]);
    (rig.world.body_bytes_written() - before) / message.length
}

/// Runs a test in a new world for each shard that the producer can be on.
fn from_each_shard(route: Route, shards: usize, test: impl Fn(&mut Rig<'_>)) {
    for shard in 0..shards {
        with_route(route, shards, |rig| {
            rig.connect(shard);
            test(rig);
        });
    }
}

/// Runs a test in new worlds with 0, 1, 2 and more steps, until it returns that they were enough to
/// complete its sends.
fn sweep(route: Route, shards: usize, test: impl Fn(&mut Rig<'_>, usize) -> bool) {
    let is_complete = Cell::new(false);
    for steps in 0..MAX_STEPS {
        eprintln!("interrupted after {steps} steps");
        with_route(route, shards, |rig| is_complete.set(test(rig, steps)));
        if is_complete.get() {
            assert!(steps > 1, "no send was interrupted");
            return;
        }
    }
    panic!("the sends are not complete after {MAX_STEPS} steps");
}

/// Runs the world up to the point of a crash, and returns whether nothing was left to flush.
type RunToCrash<'a> = &'a dyn Fn(&mut Rig<'_>) -> bool;

/// Runs a test for each prefix of the flushes that its sends cause. The producer is on `shard`, and
/// the batches of the next shard are flushed as late as possible.
fn at_each_flush(
    route: Route,
    shards: usize,
    shard: usize,
    test: impl Fn(&mut Rig<'_>, RunToCrash<'_>),
) {
    sweep(route, shards, |rig, flushes| {
        let is_complete = Cell::new(false);
        rig.connect(shard);
        test(rig, &|rig| {
            rig.world.withhold_batches();
            is_complete.set(!rig.run_flushes(flushes, (shard + 1) % shards));
            is_complete.get()
        });
        is_complete.get()
    });
}

fn crash_and_recover(rig: &mut Rig<'_>) {
    rig.world.crash(0);
    rig.settle();
}

/// Consumes from all targets until no more messages arrive.
fn consume_until_idle(rig: &mut Rig<'_>) {
    let mut before = 0;
    loop {
        let consumed: usize = (0..3).map(|target| rig.consume(target).len()).sum();
        if consumed == before {
            return;
        }
        before = consumed;
        rig.settle();
    }
}

/// Takes a target's messages, sorted if the route promises no order: for messages that the broker
/// tries again, and for concurrent HTTP requests.
fn take_after_retries(rig: &mut Rig<'_>, route: Route, target: usize) -> Vec<u64> {
    let mut numbers = rig.take(target);
    if route.on_reject == OnReject::Retried || route.source == Source::Http {
        numbers.sort();
    }
    numbers
}

fn take_all_after_retries(rig: &mut Rig<'_>, route: Route) -> [Vec<u64>; 3] {
    [0, 1, 2].map(|target| take_after_retries(rig, route, target))
}

#[track_caller]
fn assert_all_or_none(kept: &[Vec<u64>], messages: &[Message], outcomes: &[Outcome]) {
    for numbers in kept {
        assert_has_confirmed(numbers, messages, outcomes);
    }
    assert!(
        kept.iter().all(|numbers| *numbers == kept[0]),
        "the targets differ: {kept:?} after {outcomes:?}"
    );
    assert!(kept[0].is_sorted(), "out of order: {kept:?}");
}

#[track_caller]
fn assert_has_confirmed(kept: &[u64], messages: &[Message], outcomes: &[Outcome]) {
    for (Message { number, .. }, outcome) in messages.iter().zip(outcomes) {
        if *outcome == Outcome::Confirmed {
            assert!(
                kept.contains(number),
                "confirmed message {number} is missing from {kept:?}"
            );
        }
    }
}

fn with_ids(mut messages: Vec<Message>) -> Vec<Message> {
    for message in &mut messages {
        message.has_duplicate_id = true;
    }
    messages
}

fn numbers(messages: &[Message]) -> Vec<u64> {
    messages.iter().map(|message| message.number).collect()
}

/// Returns the contents of three targets that each have these messages.
fn in_all(messages: &[Message]) -> [Vec<u64>; 3] {
    [messages; 3].map(numbers)
}
