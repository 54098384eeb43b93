//! Links and branches that come and go leave nothing behind, and do not count against messages.

use crate::coordinator::{commit, controlled, end, prepare, rollback, start};
use crate::world::{ReceiverTerms, World, each};
use packhorse_amqp10::codec::Outcome;
use packhorse_amqp10::transaction::flags;
use packhorse_broker::{By, Command, Reply, TxAct};
use packhorse_model::Xid;

fn size(world: &mut World, table: &str) -> usize {
    world.table_sizes()[table]
}

#[test]
fn the_names_of_closed_links_are_released() {
    each(|world| {
        for round in 0..12 {
            let c = world.client(&format!("container{round}"));
            let links = [
                world[c].sender("q"),
                world[c].receiver("q", 1),
                world[c].browser("q", 1),
            ];
            world.run();
            assert_eq!(size(world, "link names"), 3);

            match round % 4 {
                0 => links
                    .into_iter()
                    .for_each(|link| world[c].detach(link, true)),
                1 => world[c].end(0),
                2 => world[c].close(),
                _ => world.kill(c),
            }
            world.run();

            assert_eq!(
                ["link names", "links", "producers", "subscribers"].map(|table| size(world, table)),
                [0; 4]
            );
        }
    });
}

#[test]
fn takeovers_use_no_attempt_and_raise_an_alarm_when_repeated() {
    each(|world| {
        world.fill("q", 0..3);
        let mut peers = Vec::new();

        for round in 0..25 {
            let c = world.client("replica");
            let link = world[c].receiver_with(
                0,
                "worker",
                "q",
                ReceiverTerms {
                    credit: 10,
                    ..Default::default()
                },
            );
            world.run();
            peers.push(world.pipe_of(c).id.0);

            assert_eq!(world[c].numbers(link), [0, 1, 2]);
            assert_eq!(world[c].links[link].got[0].deliveries(), round.min(1));
            assert_eq!(world.alarms() == ["link-takeover"], round >= 3);
        }

        assert!(!world.exists("DLQ"));
        let Reply::Shard(report) = world.ask_at(0, Command::Status) else {
            panic!("not a report")
        };
        let expected = format!(
            "link \"worker\" of container \"replica\" was taken over 24 times, last by peer:{} from peer:{}; \
             give each client its own container id or link name",
            peers[24], peers[23]
        );
        assert_eq!(report.alarms[0].text, expected);

        world.pass(120_000);
        assert!(world.alarms().is_empty());
    });
}

#[test]
fn unsettled_deliveries_of_a_branch_end_whoever_decides_it() {
    for decider in ["commit", "rollback", "one phase", "operator", "timeout"] {
        each(|world| {
            world.fill("q", 0..2);
            let (c, control) = controlled(world, "worker");
            let (other, other_control) = controlled(world, "manager");
            let r = world[c].receiver("q", 2);

            assert_eq!(start(world, c, control, b"x", flags::NONE), "declared");
            let txn = world[c].links[control].declared[0].clone();
            (0..2).for_each(|at| world[c].decide_in(&txn, r, at, Some(Outcome::Accepted), false));
            world.run();

            assert_eq!(end(world, c, control, b"x", flags::SUCCESS), "xa 0");
            if !matches!(decider, "one phase" | "timeout") {
                assert_eq!(prepare(world, other, other_control, b"x"), "xa 0");
            }
            assert!(world[c].links[r].got.iter().all(|got| !got.settled_later));

            match decider {
                "rollback" => assert_eq!(rollback(world, other, other_control, b"x"), "xa 0"),
                "timeout" => (0..31).for_each(|_| world.pass(10_000)),
                "operator" => {
                    let by = By {
                        who: "operator".into(),
                        reason: "test".into(),
                    };
                    world.ask(Command::TxDecide {
                        xid: Xid::new(1, b"x", b"b").unwrap(),
                        act: TxAct::Commit,
                        by,
                    });
                }
                _ => assert_eq!(
                    commit(world, other, other_control, b"x", decider == "one phase"),
                    "xa 0"
                ),
            }

            assert!(
                world[c].links[r].got.iter().all(|got| got.settled_later),
                "{decider}"
            );
            assert_eq!(
                world.queue("q").counters.ready,
                if matches!(decider, "rollback" | "timeout") {
                    2
                } else {
                    0
                }
            );
            assert_eq!(
                ["transactions of connections", "watched branches"].map(|table| size(world, table)),
                [0; 2]
            );
        });
    }
}
