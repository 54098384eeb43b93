//! Repeating schedules, and requests to the scheduler.

use crate::forwarding::limit;
use crate::permissions::users;
use crate::stomp::drain;
use crate::world::{World, each};
use packhorse_broker::{Command, OnFull};
use packhorse_model::SCHEDULER_QUEUE;

pub(crate) const FIVE_TIMES: &str =
    "persistent:true AMQ_SCHEDULED_DELAY:500 AMQ_SCHEDULED_PERIOD:1000 AMQ_SCHEDULED_REPEAT:4";
pub(crate) const ACTION: &str =
    "SEND destination:/topic/ActiveMQ.Scheduler.Management AMQ_SCHEDULER_ACTION";

fn schedule(world: &mut World) {
    world.stomp("").expect(
        world,
        &format!("SEND destination:q {FIVE_TIMES} receipt:1|x"),
        "RECEIPT 1",
    );
}

#[test]
fn each_repetition_is_a_message_of_its_own() {
    each(|world| {
        world.declare("q");
        schedule(world);
        for (ms, depth) in [(400, 0), (200, 1), (800, 1), (200, 2), (9_000, 5)] {
            world.pass(ms);
            assert_eq!(world.counts("q").0, depth);
        }
        let got = drain(world, "q", "x, x, x, x, x");
        assert_ne!(got[0].get("message-id"), got[1].get("message-id"));
        assert_eq!(
            (
                got[0].get("AMQ_SCHEDULED_REPEAT"),
                world.counts(SCHEDULER_QUEUE).0
            ),
            ("absent", 0)
        );
    });
}

#[test]
fn each_repetition_happens_once_across_crashes() {
    for seed in 0..8 {
        each(|world| {
            schedule(world);
            for round in 0..12 {
                world.hold_store();
                world.pass(1_100);
                (0..(seed + round) % 4).for_each(|_| world.flush());
                world.crash(seed * 100 + round);
                world.free_store();
            }
            world.pass(10_000);
            drain(world, "q", "x, x, x, x, x");
        });
    }
}

#[test]
fn a_refused_repetition_is_tried_again() {
    each(|world| {
        limit(world, "q", OnFull::Reject);
        schedule(world);
        for expected in ["x, x", "x, x", "x", ""] {
            world.pass(20_000);
            drain(world, "q", expected);
        }
    });
}

#[test]
fn a_cron_entry_fires_until_it_is_removed() {
    each(|world| {
        let c = world.stomp("");
        world.pipes[c.pipe]
            .to_broker
            .extend(b"SEND\ndestination:q\nAMQ_SCHEDULED_CRON:* * * * *\n\nx\0");
        world.run();
        world.restart();
        world.pass(180_000);
        world
            .stomp("")
            .expect(world, &format!("{ACTION}:REMOVEALL receipt:1"), "RECEIPT 1");
        world.pass(120_000);
        drain(world, "q", "x, x, x");
    });
}

#[test]
fn a_cron_entry_keeps_the_reading_with_which_it_was_sent() {
    each(|world| {
        let options = packhorse_broker::Options {
            classic_cron: true,
            ..packhorse_broker::Options::default()
        };
        world.set_options(&options);

        // Classic reads this as the even minutes, and cron as every minute.
        world.pass(120_000 - world.now.wall_ms.cast_unsigned() % 120_000 + 1_000);
        let c = world.stomp("");
        world.pipes[c.pipe]
            .to_broker
            .extend(b"SEND\ndestination:q\nAMQ_SCHEDULED_CRON:1-59,0/2 * * * *\n\nx\0");
        world.run();

        world.set_options(&packhorse_broker::Options::default());
        world.pass(270_000);
        drain(world, "q", "x, x");
    });
}

#[test]
fn schedules_and_single_delays_can_be_browsed_and_removed() {
    each(|world| {
        for (body, left) in [("x", "y"), ("y", "x, x, x, x, x")] {
            schedule(world);
            let c = world.stomp("");
            c.expect(
                world,
                "SEND destination:q persistent:true AMQ_SCHEDULED_DELAY:900|y",
                "",
            );

            let browse = format!(
                "SUBSCRIBE id:0 destination:/temp-queue/r; {ACTION}:BROWSE reply-to:/temp-queue/r"
            );
            let found = c.exchange(world, &browse);
            assert_eq!(found.len(), 2, "{found:?}");

            let id = found
                .iter()
                .find(|job| job.summary() == body)
                .unwrap()
                .get("scheduledJobId");
            c.expect(
                world,
                &format!("{ACTION}:REMOVE scheduledJobId:{id} receipt:1"),
                "RECEIPT 1",
            );

            world.crash(1);
            world.pass(10_000);
            drain(world, "q", left);
        }
    });
}

#[test]
fn a_user_reaches_only_the_schedules_of_permitted_destinations() {
    each(|world| {
        schedule(world);
        world.set_users(users(&[(
            "ann",
            "ActiveMQ.#=send,receive r=send,receive,create",
        )]));
        let ann = world.stomp("login:ann passcode:secret");

        ann.expect(
            world,
            &format!("SUBSCRIBE id:0 destination:r; {ACTION}:BROWSE reply-to:r"),
            "",
        );
        ann.expect(world, &format!("{ACTION}:REMOVEALL receipt:1"), "RECEIPT 1");

        for frame in [
            format!("{ACTION}:BROWSE reply-to:q"),
            format!("SEND destination:q {FIVE_TIMES}"),
            format!("SEND destination:{SCHEDULER_QUEUE}"),
            format!("SUBSCRIBE id:1 destination:{SCHEDULER_QUEUE}"),
        ] {
            world
                .stomp("login:ann passcode:secret")
                .expect(world, &frame, "ERROR");
        }

        world.pass(10_000);
        assert_eq!(world.counts("q").0, 5);
    });
}

#[test]
fn a_revoked_right_ends_the_requests_of_an_open_connection() {
    const REPLIES: &str = "r=send,receive,create";

    each(|world| {
        schedule(world);
        world.set_users(users(&[(
            "ann",
            &format!("ActiveMQ.#=send q=browse,manage {REPLIES}"),
        )]));
        let ann = world.stomp("login:ann passcode:secret");

        let browse = format!("{ACTION}:BROWSE reply-to:r");
        ann.expect(
            world,
            &format!("SUBSCRIBE id:0 destination:r; {browse}"),
            "x",
        );

        world.set_users(users(&[("ann", &format!("ActiveMQ.#=send {REPLIES}"))]));
        ann.expect(
            world,
            &format!("{browse}; {ACTION}:REMOVEALL receipt:1"),
            "RECEIPT 1",
        );

        world.set_users(users(&[("ann", &format!("q=browse,manage {REPLIES}"))]));
        ann.expect(world, &format!("{ACTION}:REMOVEALL receipt:2"), "ERROR 2");

        world.pass(10_000);
        assert_eq!(world.counts("q").0, 5);
    });
}

#[test]
fn a_schedule_creates_its_queue_only_with_the_right_of_its_user() {
    // The user's permissions after the queue is deleted, whether the queue returns, and whether the
    // schedule stays.
    for (permissions, is_created, stays) in [
        (None, false, false),
        (Some("other=all"), false, false),
        (Some("q=send"), false, true),
        (Some("q=send,create"), true, true),
    ] {
        each(|world| {
            world.declare("q");
            world.set_users(users(&[("ann", "q=send")]));
            let send = format!("SEND destination:q {FIVE_TIMES} receipt:1|x");
            world
                .stomp("login:ann passcode:secret")
                .expect(world, &send, "RECEIPT 1");

            world.ask(Command::QueueDelete {
                name: "q".into(),
                force: true,
                by: None,
            });
            world.set_users(users(&Vec::from_iter(
                permissions.map(|permissions| ("ann", permissions)),
            )));
            world.pass(2_000);
            assert_eq!(world.exists("q"), is_created, "{permissions:?}");

            if !is_created {
                world.declare("q");
            }
            world.pass(20_000);
            assert_eq!(
                world.counts("q").0,
                if stays { 5 } else { 0 },
                "{permissions:?}"
            );
        });
    }
}

#[test]
fn a_schedule_ends_with_its_user_or_the_right_to_send() {
    for permissions in [None, Some("q=receive")] {
        each(|world| {
            world.declare("q");
            world.set_users(users(&[("ann", "q=send")]));
            let send = format!("SEND destination:q {FIVE_TIMES} receipt:1|x");
            world
                .stomp("login:ann passcode:secret")
                .expect(world, &send, "RECEIPT 1");

            let ann = permissions.map(|permissions| ("ann", permissions));
            world.set_users(users(&Vec::from_iter(ann)));
            world.pass(20_000);
            assert_eq!(world.counts("q").0, 0, "{permissions:?}");
        });
    }
}

#[test]
fn a_later_user_of_the_same_name_does_not_own_a_schedule() {
    const PERMISSIONS: &str = "ActiveMQ.#=send r=send,receive,create";
    each(|world| {
        world.declare("q");
        world.set_users(users(&[("ann", &format!("q=send {PERMISSIONS}"))]));
        let browse = format!("SUBSCRIBE id:0 destination:r; {ACTION}:BROWSE reply-to:r");
        let ann = world.stomp("login:ann passcode:secret");
        ann.expect(
            world,
            &format!("SEND destination:q {FIVE_TIMES}|x; {browse}"),
            "x",
        );

        let mut later = users(&[("ann", PERMISSIONS)]);
        later.get_mut("ann").unwrap().id = 1;
        world.set_users(later);
        let ann = world.stomp("login:ann passcode:secret");
        ann.expect(world, &browse, "");

        world.pass(10_000);
        assert_eq!(world.counts("q").0, 0);
    });
}
