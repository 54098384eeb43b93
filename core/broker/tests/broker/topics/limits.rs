//! Slow subscribers, wide fan-out and the limits of a topic.

use super::{DURABLE, PLAIN, Sub, TOPIC, publish, topic};
use crate::world::{Msg, World, each, in_one, number};
use packhorse_broker::{Command, Options, Reply};
use packhorse_model::{AddressRule, PolicyPatch};

fn limit(world: &mut World, full: &str) {
    let mut options = Options::default();
    let mut settings = PolicyPatch::default();
    settings
        .set("max_messages", "3")
        .and(settings.set("full", full))
        .unwrap();
    options
        .addresses
        .push(AddressRule::new("t".parse().unwrap(), settings));
    world.set_options(&options);
}

#[test]
fn a_stalled_subscriber_holds_neither_memory_nor_the_others() {
    in_one(
        |config| config.memory_bytes = 1 << 20,
        |world| {
            let slow = world.client("slow");
            let stalled = [PLAIN, DURABLE].map(|sub| sub.attach(world, slow, 0));
            let (fast, link) = PLAIN.listen(world, "fast");
            publish(world, (0..100).map(|n| Msg::new(n).length(30_000)));
            assert!(world[fast].numbers(link).into_iter().eq(0..100));
            let Reply::Shard(report) = world.ask_at(0, Command::Status) else {
                panic!("no status")
            };
            assert!(report.memory_bytes <= 1 << 20, "{}", report.memory_bytes);
            for link in stalled {
                world[slow].credit(link, 100);
                world.run();
                assert!(world[slow].numbers(link).into_iter().eq(0..100));
            }
        },
    );
}

#[test]
fn a_fan_out_that_takes_several_turns_keeps_the_order_and_skips_later_subscribers() {
    in_one(
        |_| {},
        |world| {
            let c = world.client("many");
            for name in 0..200 {
                Sub {
                    name: &name.to_string(),
                    no_local: true,
                    ..PLAIN
                }
                .attach(world, c, 0);
            }
            DURABLE.take(world, "early");
            let s = world[c].sender(TOPIC);
            world.run();

            let sent = (0..2_000).map(|n| world[c].send(s, number(n))).count();
            world.run();
            assert_eq!(world[c].confirmed(s).len(), sent);

            let (late, link) = PLAIN.listen(world, "late");
            world.fill(TOPIC, [2_000]);
            world.pass(100);

            assert!(DURABLE.take(world, "early").into_iter().eq(0..=2_000));
            assert_eq!(
                (world[late].numbers(link), topic(world).pending),
                (vec![2_000], 0)
            );
        },
    );
}

#[test]
fn a_full_subscription_rejects_for_all_or_drops_its_own_oldest() {
    for (full, fast, slow) in [("reject", 0..3, 0..3), ("drop-oldest", 0..5, 2..5)] {
        each(|world| {
            limit(world, full);
            DURABLE.take(world, "slow");
            let (c, link) = DURABLE.listen(world, "fast");
            let s = world[c].sender(TOPIC);
            for n in 0..5 {
                world[c].accept_all(link);
                world[c].send(s, number(n));
                world.run();
            }
            assert_eq!(world[c].numbers(link), Vec::from_iter(fast.clone()));
            assert_eq!(world[c].confirmed(s).len() as u64, fast.end);
            assert_eq!(DURABLE.take(world, "slow"), Vec::from_iter(slow.clone()));
        });
    }
}

#[test]
fn a_blocked_publisher_continues_when_the_full_subscription_is_consumed_or_gone() {
    each(|world| {
        limit(world, "block");
        let (c, link) = DURABLE.listen(world, "a");
        let s = world[c].sender(TOPIC);
        let sent = (0..20).map(|n| world[c].send(s, number(n))).count();
        for confirmed in [3, 6] {
            world[c].accept_all(link);
            world.run();
            assert_eq!(world[c].confirmed(s).len(), confirmed);
        }
        world[c].detach(link, true);
        world.run();
        assert_eq!(world[c].confirmed(s).len(), sent);
    });
}
