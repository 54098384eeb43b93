//! Message groups.

use super::{closing, grouped, select, send};
use crate::world::{Msg, each};

#[test]
fn groups_are_spread_over_consumers_and_a_slow_owner_holds_up_only_its_own() {
    each(|world| {
        let c = world.client("c");
        let [slow, fast] = [1, 100].map(|credit| select(world, c, "", credit));

        send(
            world,
            [
                grouped(1, "a"),
                grouped(2, "a"),
                grouped(3, "b"),
                Msg::new(4),
                grouped(5, "a"),
                grouped(6, "b"),
            ],
        );
        assert_eq!(
            (world[c].numbers(slow), world[c].numbers(fast)),
            (vec![1], vec![3, 4, 6])
        );

        world[c].drain(fast);
        world.run();
        assert_eq!(world[c].links[fast].drained, 1);

        world[c].credit(slow, 9);
        world.run();
        assert_eq!(world[c].numbers(slow), [1, 2, 5]);
    });
}

#[test]
fn a_group_moves_whole_and_in_order_when_its_owner_dies_also_after_a_restart() {
    each(|world| {
        send(world, (0..400).map(|n| grouped(n, "a")));
        world.restart();
        let owner = world.client("owner");
        let others = world.client("others");
        select(world, owner, "", 100);
        let links = [1000; 2].map(|credit| select(world, others, "", credit));
        assert_eq!(links.map(|link| world[others].numbers(link).len()), [0, 0]);
        world.kill(owner);
        world.run();
        let mut received = links.map(|link| world[others].numbers(link));
        received.sort();
        assert_eq!(received, [Vec::new(), Vec::from_iter(0..400)]);
    });
}

#[test]
fn a_sequence_of_minus_one_closes_the_group() {
    each(|world| {
        let c = world.client("c");
        let [first, second] = [1, 9].map(|credit| select(world, c, "", credit));
        send(
            world,
            [
                grouped(1, "a"),
                closing(2, "a"),
                grouped(3, "a"),
                grouped(4, "a"),
            ],
        );
        world[c].credit(first, 1);
        world.run();
        assert_eq!(
            [world[c].numbers(first), world[c].numbers(second)],
            [[1, 2], [3, 4]]
        );
    });
}
