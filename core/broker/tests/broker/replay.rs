//! A replay copies retained messages once, in their original order and with a mark.

mod deadlines;
mod format;
mod jms;
mod losses;
mod repeats;
mod rights;
pub(crate) mod undo;

use crate::address_settings::{declare, update};
use crate::amqp091::client::Rabbit;
use crate::artemis::client::Core;
use crate::matching::{send, tagged};
use crate::timers::{delayed, expiring_at, take};
use crate::topics::{DURABLE, NOTHING, publish};
use crate::world::{Msg, World, each, paged, with_shards};
use packhorse_broker::{
    Command, ReplayCommand, ReplayReply, ReplayReport, ReplayRequest, ReplayState, Reply,
    TopicCommand, TopicReply,
};
use packhorse_content::replay::REPLAYED;

pub(crate) const RETAIN: &str = "retain_ms=3600000";
pub(crate) const LARGE_BYTES: usize = (1 << 20) + 1000;

pub(crate) fn request(change: impl FnOnce(&mut ReplayRequest)) -> Box<ReplayRequest> {
    let mut request = Box::<ReplayRequest>::default();
    change(&mut request);
    request
}

pub(crate) fn replay(queue: &str) -> Command {
    ReplayCommand::Replay(Box::default()).on(queue)
}

/// Replays a part of `q`.
pub(crate) fn replay_with(change: impl FnOnce(&mut ReplayRequest)) -> Command {
    ReplayCommand::Replay(request(change)).on("q")
}

pub(crate) fn replay_to(target: &str) -> Command {
    replay_with(|request| request.to = Some(target.into()))
}

#[track_caller]
pub(crate) fn job_of(reply: Reply) -> ReplayReport {
    match reply {
        Reply::Replay(ReplayReply::Job(report)) => *report,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn jobs(world: &mut World) -> Vec<ReplayReport> {
    match world.ask(ReplayCommand::List.on("")) {
        Reply::Replay(ReplayReply::Jobs(reports)) => reports,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn progress(world: &mut World, id: u64) -> ReplayReport {
    jobs(world).into_iter().find(|job| job.id == id).unwrap()
}

/// Begins a job, and reports on it once it is finished or has to wait.
#[track_caller]
fn begin(world: &mut World, command: Command) -> ReplayReport {
    let id = job_of(world.ask(command)).id;
    world.pass(50);
    progress(world, id)
}

#[track_caller]
pub(crate) fn complete(world: &mut World, command: Command) -> ReplayReport {
    let report = begin(world, command);
    assert_eq!(report.state, ReplayState::Done, "{report:?}");
    report
}

/// Lets a consumer acknowledge these messages in a new queue `q` with retention.
fn consume(world: &mut World, messages: impl IntoIterator<Item = Msg>) {
    declare(world, "q", RETAIN);
    send(world, messages);
    take(world, "q");
}

pub(crate) fn subscription_queues(world: &mut World) -> Vec<String> {
    match world.ask(Command::Topics(TopicCommand::SubscriptionList {
        topic: None,
        after: None,
        limit: 10,
    })) {
        Reply::Topics(TopicReply::Subscriptions(all, _)) => {
            all.into_iter().map(|report| report.queue).collect()
        }
        other => panic!("{other:?}"),
    }
}

/// Crashes after each number of the batches that follow the command from `prepare`, with either
/// shard's batches being late. `check` learns whether the command was answered.
fn crash_at_each_step(prepare: impl Fn(&mut World) -> Command, check: impl Fn(&mut World, bool)) {
    for slow_shard in 0..2 {
        let is_complete = std::cell::Cell::new(false);
        for batches in (0..).take_while(|_| !is_complete.get()) {
            eprintln!("a crash after {batches} batches; shard {slow_shard} is slow");
            with_shards(2, |world| {
                let command = prepare(world);
                world.withhold_batches();
                let id = world.command(1, command);
                world.run();
                for _ in 0..batches {
                    is_complete.set(!world.flush_one(slow_shard));
                    world.run();
                }

                let is_answered = world.reply(id).is_some();
                world.crash(batches);
                world.pass(1_000);
                check(world, is_answered);
            });
        }
    }
}

#[test]
fn messages_come_back_in_the_order_in_which_they_were_sent() {
    each(|world| {
        declare(world, "q", RETAIN);
        world.fill("q", 0..5);
        let c = world.client("backwards");
        let r = world[c].receiver("q", 10);
        world.run();
        for at in (0..5).rev() {
            world[c].accept(r, at);
            world.pass(10);
        }

        let report = complete(world, replay("q"));
        assert_eq!((report.messages, report.total), (5, 5));
        assert_eq!(world[c].numbers(r)[5..], [0, 1, 2, 3, 4]);
        for copy in &world[c].links[r].got[5..] {
            assert_eq!(copy.annotation(REPLAYED), Some(report.id.to_string()));
            assert_eq!(copy.deliveries(), 0);
        }
    });
}

#[test]
fn a_period_a_selector_and_outcomes_choose_the_messages() {
    each(|world| {
        declare(world, "q", RETAIN);
        let start_ms = world.now.wall_ms.cast_unsigned();
        for number in 0..6 {
            send(world, [tagged(number, number % 2)]);
            take(world, "q");
            world.pass(1_000);
        }

        let mut chosen = request(|request| {
            request.since_ms = Some(start_ms + 500);
            request.until_ms = Some(start_ms + 4_500);
            request.selector = Some("x = 1".into());
            request.outcomes = vec!["acknowledged".into()];
            request.to = Some("other".into());
            request.is_dry_run = true;
        });
        let report = complete(world, ReplayCommand::Replay(chosen.clone()).on("q"));
        assert_eq!((report.messages, report.total), (0, 2));
        assert!(!world.exists("other"));

        chosen.is_dry_run = false;
        complete(world, ReplayCommand::Replay(chosen).on("q"));
        assert_eq!(take(world, "other"), [1, 3]);

        complete(
            world,
            replay_with(|request| request.outcomes = vec!["moved".into()]),
        );
        assert_eq!(take(world, "q"), NOTHING);
    });
}

#[test]
fn invalid_requests_are_refused() {
    each(|world| {
        assert_eq!(world.refused(replay("q")), "queue-not-found");
        world.declare("q");
        assert_eq!(world.refused(replay("q")), "nothing-retained");

        update(world, "q", RETAIN);
        let cases = [
            (
                replay_with(|request| request.selector = Some("x =".into())),
                "invalid-selector",
            ),
            (
                replay_with(|request| request.outcomes = vec!["lost".into()]),
                "invalid-argument",
            ),
            (replay_to("topic://t"), "invalid-name"),
            (replay_to(packhorse_model::REROUTING_QUEUE), "invalid-name"),
            (ReplayCommand::Cancel(7).on(""), "replay-not-found"),
            (replay("q").by_operator(true), "invalid-command"),
        ];
        for (command, code) in cases {
            assert_eq!(world.refused(command), code);
        }
    });
}

#[test]
fn a_copy_is_replayed_only_if_its_original_is_not() {
    each(|world| {
        consume(world, (0..3).map(Msg::new));
        for _ in 0..3 {
            world.pass(10_000);
            complete(world, replay("q"));
            assert_eq!(take(world, "q"), [0, 1, 2]);
        }

        let since_ms = world.now.wall_ms.cast_unsigned() - 1_000;
        complete(
            world,
            replay_with(|request| request.since_ms = Some(since_ms)),
        );
        assert_eq!(take(world, "q"), [0, 1, 2]);
    });
}

#[test]
fn a_copy_is_recognized_after_the_wall_clock_has_moved() {
    for step_ms in [-60_000, 20, 60_000] {
        each(|world| {
            consume(world, (0..3).map(Msg::new));
            complete(world, replay("q"));
            assert_eq!(take(world, "q"), [0, 1, 2]);
            world.pass(100);

            world.now.wall_ms += step_ms;
            world.restart();
            complete(world, replay("q"));
            assert_eq!(take(world, "q"), [0, 1, 2], "after a step of {step_ms} ms");
        });
    }
}

#[test]
fn stomp_core_and_amqp091_show_the_mark_and_a_duplicate_id_drops_nothing() {
    each(|world| {
        declare(world, "q", RETAIN);
        let stomp = world.stomp("");
        let mut core = Core::connect(world);
        let sent = crate::artemis::client::message("q", 1)
            .text("a")
            .with("_AMQ_DUPL_ID", "once");
        core.send(world, &sent).ok();
        stomp.expect(world, "SUBSCRIBE id:0 destination:q", "a");

        let mark = complete(world, replay("q")).id.to_string();
        assert_eq!(stomp.expect(world, "", "a")[0].get(REPLAYED), mark);

        let mark = complete(world, replay_to("core")).id.to_string();
        core.consume(world, "core");
        core.close(world);
        assert_eq!(
            core.deliveries[0].message.property(REPLAYED),
            Some(&mark.as_str().into())
        );

        let mark = complete(world, replay_to("rabbit")).id.to_string();
        let mut rabbit = Rabbit::connect(world);
        rabbit.expect(world, "get rabbit +no-ack", "a");
        let header = packhorse_amqp091::Table(&rabbit.headers)
            .get(REPLAYED)
            .unwrap();
        assert_eq!(header.as_text(), Some(mark.as_str()));
    });
}

#[test]
fn no_old_expiry_time_or_delay_applies() {
    each(|world| {
        declare(world, "q", &format!("{RETAIN} ttl_ms=60000"));
        let expiry_ms = world.now.wall_ms + 1_000;
        send(
            world,
            [
                Msg::new(0).ttl(1_000),
                expiring_at(1, expiry_ms),
                delayed(2, 900_000),
            ],
        );
        take(world, "q");
        world.ask(undo::purge("q"));
        world.pass(100_000);

        complete(world, replay("q"));
        world.pass(5_000);
        let c = world.client("c");
        let r = world[c].receiver("q", 10);
        world.run();
        assert_eq!(world[c].numbers(r), [0, 1, 2]);
        assert_eq!(
            world[c].links[r].got[1]
                .view()
                .properties()
                .absolute_expiry_time,
            None
        );
    });
}

#[test]
fn a_full_target_makes_the_replay_wait_and_loses_nothing() {
    for full in ["block", "reject", "drop-oldest"] {
        each(|world| {
            consume(world, (1..6).map(Msg::new));
            declare(world, "small", &format!("max_messages=2 full={full}"));
            world.fill("small", [0]);

            let report = begin(world, replay_to("small"));
            assert_eq!(
                (report.state, report.messages, report.total),
                (ReplayState::Running, 1, 5)
            );
            assert!(report.detail.unwrap().contains("is full"));

            world.restart();
            for expected in [[0, 1], [2, 3], [4, 5]] {
                world.pass(1_000);
                assert_eq!(take(world, "small"), expected);
            }
            assert_eq!(progress(world, report.id).state, ReplayState::Done);
            assert!(!world.exists("DLQ"));
        });
    }
}

#[test]
fn a_replay_ends_when_it_is_canceled_or_its_target_is_deleted() {
    each(|world| {
        consume(world, (0..5).map(Msg::new));
        declare(world, "small", "max_messages=2");
        let id = begin(world, replay_to("small")).id;
        let report = job_of(world.ask(ReplayCommand::Cancel(id).on("")));
        assert_eq!((report.state, report.messages), (ReplayState::Canceled, 2));

        world.crash(1);
        assert_eq!(take(world, "small"), [0, 1]);
        world.pass(1_000);
        assert_eq!(take(world, "small"), NOTHING);

        let id = begin(world, replay_to("small")).id;
        world.ask(undo::delete("small"));
        world.declare("small");
        world.pass(1_000);
        assert_eq!(progress(world, id).state, ReplayState::Failed);
        assert_eq!(take(world, "small"), NOTHING);
    });
}

#[test]
fn a_replayed_value_does_not_replace_a_newer_one() {
    each(|world| {
        consume(world, [tagged(0, 1)]);
        update(world, "q", "last_value_key=x");
        send(world, [tagged(1, 1)]);

        let report = begin(world, replay("q"));
        assert_eq!((report.state, report.messages), (ReplayState::Failed, 0));
        complete(world, replay_to("q"));
        assert_eq!(take(world, "q"), [1]);
        assert_eq!(take(world, "DLQ"), [0]);
    });
}

#[test]
fn a_subscription_is_replayed_without_the_others_of_its_topic() {
    each(|world| {
        DURABLE.take(world, "one");
        let queue = subscription_queues(world).remove(0);
        update(world, &queue, RETAIN);
        DURABLE.take(world, "other");
        publish(world, (0..3).map(Msg::new));
        DURABLE.take(world, "one");
        DURABLE.take(world, "other");

        complete(world, replay(&queue));
        assert_eq!(DURABLE.take(world, "one"), [0, 1, 2]);
        assert_eq!(DURABLE.take(world, "other"), NOTHING);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_replay_spans_several_batches() {
    paged(
        |_| {},
        |world| {
            consume(world, (0..2_100).map(Msg::new));
            assert_eq!(complete(world, replay("q")).messages, 2_100);
            assert_eq!(take(world, "q"), Vec::from_iter(0..2_100));
        },
    );
}

#[test]
fn a_replay_continues_after_a_crash_at_any_step_without_a_second_copy() {
    for target in ["q", "other"] {
        crash_at_each_step(
            |world| {
                consume(
                    world,
                    [Msg::new(0), Msg::new(1).length(LARGE_BYTES), Msg::new(2)],
                );
                replay_to(target)
            },
            |world, is_answered| {
                if !is_answered && jobs(world).is_empty() {
                    complete(world, replay_to(target));
                }
                assert_eq!(take(world, target), [0, 1, 2]);
                let report = jobs(world).remove(0);
                assert_eq!(
                    (report.state, report.messages, report.total),
                    (ReplayState::Done, 3, 3)
                );
            },
        );
    }
}

#[test]
fn what_a_waiting_restore_holds_does_not_expire_at_a_restart() {
    each(|world| {
        declare(world, "q", "undo_ms=6000 max_messages=3");
        world.fill("q", 0..3);
        world.ask(undo::purge("q"));
        world.fill("q", 3..6);
        let id = begin(world, undo::restore("q")).id;
        world.pass(20_000);

        world.restart();
        world.pass(60_000);
        update(world, "q", "max_messages=6");
        world.pass(1_000);
        assert_eq!(progress(world, id).messages, 3);
    });
}

#[test]
fn the_size_limit_leaves_a_waiting_replay_its_messages() {
    each(|world| {
        declare(world, "q", &format!("{RETAIN} retain_bytes=2000"));
        declare(world, "to", "max_messages=1");
        send(world, (0..90).map(Msg::new));
        take(world, "q");
        send(world, (90..180).map(Msg::new));
        take(world, "q");
        world.pass(1_000);
        let job = begin(world, replay_to("to"));
        assert!((10..180).contains(&job.total), "{job:?}");

        send(world, (0..job.total / 2).map(Msg::new));
        take(world, "q");
        world.pass(10_000);
        update(world, "to", "max_messages=1000");
        world.pass(1_000);
        assert_eq!(progress(world, job.id).messages, job.total);
    });
}
