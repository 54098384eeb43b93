//! Consumer priority and exclusive consumers.

use super::{attach, configure, grouped, select, send};
use crate::world::{C, World, each};
use packhorse_amqp10::Limits;
use packhorse_amqp10::codec::{self, Map, Source, ValueWriter};

fn receiver(world: &mut World, c: C, address: &str, credit: u32) -> usize {
    attach(
        world,
        c,
        Source {
            address: Some(address),
            ..Source::default()
        },
        "",
        None,
        credit,
    )
}

#[test]
fn a_lower_priority_gets_only_what_exceeds_the_credit_of_the_higher() {
    for property in ["priority", "rabbitmq:priority"] {
        each(|world| {
            let c = world.client("c");
            let mut encoded = Vec::new();
            ValueWriter::map(&mut encoded, |map| {
                codec::put_symbol(map.next(), property);
                codec::put_uint(map.next(), 5);
            });
            let properties = Map::from_encoded(&encoded, &Limits::default()).ok();

            let low = receiver(world, c, "q?consumer-priority=-1", 99);
            let middle = receiver(world, c, "q", 10);
            // More credit than a link passes to its queue at once.
            let high = attach(
                world,
                c,
                Source {
                    address: Some("q"),
                    ..Source::default()
                },
                "",
                properties,
                600,
            );

            world.fill("q", 0..620);
            assert_eq!(
                [high, middle, low].map(|r| world[c].numbers(r)),
                [0..600, 600..610, 610..620].map(Vec::from_iter)
            );
        });
    }
}

#[test]
fn an_exclusive_consumer_gets_everything_until_it_leaves() {
    each(|world| {
        let c = world.client("c");
        let plain = select(world, c, "", 99);
        send(world, [grouped(0, "a")]);
        let [first, second] =
            ["q?exclusive=true", "q?consumer.exclusive=true"].map(|to| receiver(world, c, to, 2));
        send(world, (1..4).map(|n| grouped(n, "a")));
        assert_eq!(
            [plain, first, second].map(|r| world[c].numbers(r)),
            [vec![0], vec![1, 2], vec![]]
        );
        world[c].accept(first, 0);
        world[c].detach(first, true);
        world.run();
        assert_eq!(world[c].numbers(second), [2, 3]);
        world[c].detach(second, true);
        world.run();
        assert_eq!(world[c].numbers(plain), [0, 2, 3]);
    });
}

#[test]
fn an_exclusive_queue_has_one_active_consumer_while_the_setting_lasts() {
    each(|world| {
        configure(world, "exclusive", "true");
        world.restart();
        let c = world.client("c");
        let [first, second, third] =
            ["q", "q", "q?consumer.priority=1"].map(|to| receiver(world, c, to, 2));
        world.fill("q", 0..4);
        world[c].drain(second);
        world[c].detach(first, true);
        world.run();
        assert_eq!(
            [first, second, third].map(|r| world[c].numbers(r)),
            [vec![0, 1], vec![], vec![0, 1]]
        );
        assert_eq!(world[c].links[second].drained, 1);
        let fourth = select(world, c, "", 9);
        configure(world, "exclusive", "false");
        assert_eq!(world[c].numbers(fourth), [2, 3]);
    });
}

#[test]
fn bad_options_are_refused_and_other_question_marks_belong_to_the_name() {
    each(|world| {
        let c = world.client("c");
        for option in ["consumer-priority=high", "exclusive=1", "prefetch=3"] {
            let r = receiver(world, c, &format!("q?exclusive=true&{option}"), 1);
            assert!(
                world[c].links[r].why.contains(option),
                "{}",
                world[c].links[r].why
            );
        }
        world.fill("what?why", [1]);
        world.fill("q?exclusive=true", [1]);
        assert_eq!(["what?why", "q"].map(|name| world.counts(name).0), [1, 1]);
    });
}
