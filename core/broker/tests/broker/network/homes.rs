//! Exclusive consumers, groups, last values and duplicate ids across the nodes of a cluster.

mod borrowers;
mod bridges;
mod duplicates;
mod failures;
mod freed_ids;
mod generations;
mod in_transit;
mod one_broker;
mod overflow;

use super::fairness::clusters;
use super::{A, B, C, fresh, offer, send};
use crate::coordinator;
use crate::matching::{grouped, select, tagged};
use crate::world::{self, Mesh, Msg, meshes};
use packhorse_amqp10::codec::{self, Discharge, ValueWriter};
use packhorse_amqp10::message::Section;
use packhorse_amqp10::transaction::Request;
use packhorse_broker::{Command, NetworkCommand, Reply, SettingsCommand};
use packhorse_model::{PolicyPatch, ShardId};
use packhorse_store::{Batch, Meta, Op, Store};

const EXCLUSIVE: &str = "q?consumer.exclusive=true";

#[derive(Clone, Copy)]
struct Consumer {
    node: usize,
    c: world::C,
    link: usize,
}

impl Consumer {
    fn new(mesh: &mut Mesh, node: usize, address: &str, credit: u32) -> Consumer {
        let c = mesh[node].client(&format!("{node}/{credit}"));
        let link = mesh[node][c].receiver(address, credit);
        mesh.pass(300);
        Consumer { node, c, link }
    }

    fn numbers(self, mesh: &Mesh) -> Vec<u64> {
        mesh[self.node][self.c].numbers(self.link)
    }

    fn accept_all(self, mesh: &mut Mesh) {
        mesh[self.node][self.c].accept_all(self.link);
        mesh.pass(300);
    }
}

fn ask(mesh: &mut Mesh, node: usize, command: Command) {
    let id = mesh[node].command(0, command);
    mesh.pass(100);
    let reply = mesh[node].reply(id);
    assert!(
        !matches!(reply, None | Some(Reply::Refused(_))),
        "{reply:?}"
    );
}

fn declare(mesh: &mut Mesh, settings: &[(&str, &str)]) {
    let mut own = PolicyPatch::default();
    settings
        .iter()
        .for_each(|(name, value)| own.set(name, value).unwrap());
    ask(
        mesh,
        A,
        Command::Settings(SettingsCommand::Declare {
            name: "q".into(),
            own,
        }),
    );
}

fn fill(mesh: &mut Mesh, node: usize, numbers: impl IntoIterator<Item = u64>) {
    send(mesh, node, "q", numbers.into_iter().map(Msg::new));
}

/// As [`fill`], while the home cannot confirm the messages.
fn fill_unconfirmed(
    mesh: &mut Mesh,
    node: usize,
    numbers: impl IntoIterator<Item = u64>,
) -> (world::C, usize) {
    offer(mesh, node, "q", numbers.into_iter().map(Msg::new))
}

fn isolate(mesh: &mut Mesh, node: usize) {
    mesh.isolated.push(node);
    mesh.cut(node);
    mesh.pass(100);
}

fn heal(mesh: &mut Mesh) {
    mesh.isolated.clear();
    mesh.pass(10_000);
}

pub(super) fn identified(number: u64, id: &str) -> Msg {
    identified_with_delay(number, id, None)
}

fn identified_with_delay(number: u64, id: &str, delay_ms: Option<i64>) -> Msg {
    let mut sections = Vec::new();
    if let Some(delay_ms) = delay_ms {
        codec::put_descriptor(&mut sections, Section::MessageAnnotations.code().into());
        ValueWriter::map(&mut sections, |map| {
            codec::put_symbol(map.next(), "x-opt-delivery-delay");
            codec::put_long(map.next(), delay_ms);
        });
    }

    codec::put_descriptor(&mut sections, Section::ApplicationProperties.code().into());
    ValueWriter::map(&mut sections, |map| {
        ["_AMQ_DUPL_ID", id]
            .iter()
            .for_each(|text| codec::put_string(map.next(), text))
    });
    Msg::new(number).sections(&sections)
}

#[test]
fn one_exclusive_consumer_gets_everything_and_its_successor_continues_in_order() {
    for home in ["", "a", "c"] {
        clusters(|mesh| {
            declare(mesh, &[("home", home)]);
            let [first, second] = [(B, 60), (C, 500)]
                .map(|(node, credit)| Consumer::new(mesh, node, EXCLUSIVE, credit));
            let plain = [A, B].map(|node| Consumer::new(mesh, node, "q", 99));
            fill(mesh, A, 0..100);
            mesh.pass(3_000);
            assert_eq!(
                [first.numbers(mesh), second.numbers(mesh)],
                [Vec::from_iter(0..60), vec![]]
            );
            (0..10).for_each(|at| mesh[B][first.c].accept(first.link, at));
            mesh[B][first.c].close();
            mesh.pass(500);
            assert_eq!(second.numbers(mesh), Vec::from_iter(10..100));
            assert_eq!(plain.map(|it| it.numbers(mesh).len()), [0, 0]);
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn groups_and_queues_with_a_home_go_round_a_broken_link_in_order() {
    for (home, address) in [
        ("", "q"),
        ("a", "q"),
        ("c", "q"),
        ("", EXCLUSIVE),
        ("a", EXCLUSIVE),
    ] {
        clusters(|mesh| {
            declare(mesh, &[("home", home)]);
            let owner = Consumer::new(mesh, C, address, 10);
            send(mesh, A, "q", (0..5).map(|n| grouped(n, "g")));
            mesh.pass(500);

            mesh.separate([A, C]);
            send(mesh, A, "q", (5..15).map(|n| grouped(n, "g")));
            mesh.pass(1_000);
            assert_eq!(
                owner.numbers(mesh),
                Vec::from_iter(0..10),
                "{home} {address}"
            );

            mesh[C][owner.c].close();
            assert_eq!(
                mesh.consume(B, address, 2_000),
                super::after_close(0..15, 10),
                "{home} {address}"
            );
        });
    }
}

#[test]
fn a_lent_message_that_is_damaged_holds_back_no_later_one() {
    for (home, address) in [("", "q"), ("a", "q"), ("a", EXCLUSIVE)] {
        clusters(|mesh| {
            declare(mesh, &[("home", home)]);
            let owner = Consumer::new(mesh, B, address, 1);
            send(mesh, A, "q", [grouped(0, "g").length(1_200_000)]);
            mesh.pass(500);
            assert_eq!(owner.numbers(mesh), [0]);
            mesh[B].errors_expected = true;
            mesh[B].memory.cut_large_files(300_000);
            mesh[B][owner.c].close();
            send(mesh, A, "q", (1..5).map(|n| grouped(n, "g")));
            assert_eq!(
                mesh.consume(C, address, 2_000),
                fresh(1..5),
                "{home} {address}"
            );
            assert_eq!(mesh[B].queue("q").counters.damaged, 1);
        });
    }
}

#[test]
fn a_home_moves_without_its_damaged_message() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        send(mesh, A, "q", [Msg::new(0).length(1_200_000), Msg::new(1)]);
        mesh[A].errors_expected = true;
        mesh[A].memory.cut_large_files(300_000);
        mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.pass(1_000);
        fill(mesh, B, 2..5);
        assert_eq!(mesh.consume(C, "q", 2_000), fresh(1..5));
        assert_eq!(mesh[A].queue("q").counters.damaged, 1);
    });
}

#[test]
fn a_partition_makes_no_second_owner() {
    clusters(|mesh| {
        declare(mesh, &[]);
        isolate(mesh, C);
        fill(mesh, B, 0..5);
        fill_unconfirmed(mesh, C, 5..10);
        let [cut_off, owner] = [C, B].map(|node| Consumer::new(mesh, node, EXCLUSIVE, 99));
        mesh.pass(5_000);
        assert_eq!(
            [owner.numbers(mesh), cut_off.numbers(mesh)],
            [Vec::from_iter(0..5), vec![]]
        );
        assert!(mesh[C].alarms().contains(&"home-unreachable"));
        heal(mesh);
        assert_eq!(
            [owner.numbers(mesh), cut_off.numbers(mesh)],
            [Vec::from_iter(0..10), vec![]]
        );
        assert_eq!(mesh[C].alarms(), [""; 0]);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn later_messages_wait_for_those_on_a_node_that_is_down() {
    for (home, address, restarts_sender) in [
        ("", "q", false),
        ("", "q", true),
        ("a", "q", true),
        ("a", EXCLUSIVE, true),
    ] {
        clusters(|mesh| {
            declare(mesh, &[("home", home)]);
            send(
                mesh,
                A,
                "q",
                (0..10).map(|n| {
                    if address == "q" {
                        grouped(n, "g")
                    } else {
                        Msg::new(n)
                    }
                }),
            );
            let owner = Consumer::new(mesh, B, address, 5);
            mesh.pass(500);
            let next = Consumer::new(mesh, C, address, 99);
            assert_eq!(owner.numbers(mesh), [0, 1, 2, 3, 4]);

            isolate(mesh, B);
            mesh.crash(B);
            if restarts_sender {
                mesh.crash(A);
            }
            mesh.pass(40_000);
            assert_eq!(next.numbers(mesh), [0_u64; 0]);
            assert!(mesh[A].alarms().contains(&"order-held"));

            heal(mesh);
            assert_eq!(next.numbers(mesh), Vec::from_iter(0..10));
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_group_keeps_its_order_if_a_node_crashes_while_it_returns() {
    for (turns, node) in (0..20)
        .step_by(3)
        .flat_map(|turns| [(turns, A), (turns, B)])
    {
        clusters(|mesh| {
            let owner = Consumer::new(mesh, B, "q", 5);
            send(mesh, A, "q", (0..10).map(|n| grouped(n, "g")));
            mesh.pass(500);
            mesh[B].kill(owner.c);
            (0..turns).for_each(|_| _ = mesh.turn());
            mesh.crash(node);
            let next = [B, C].map(|node| Consumer::new(mesh, node, "q", 99));
            mesh.pass(3_000);
            let mut got = next.map(|it| it.numbers(mesh));
            got.sort();
            assert_eq!(got, [vec![], Vec::from_iter(0..10)], "{turns} {node}");
        });
    }
}

#[test]
fn a_drain_sends_a_group_after_its_first_messages() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        let owner = Consumer::new(mesh, C, "q", 5);
        send(mesh, A, "q", (0..10).map(|n| grouped(n, "g")));
        mesh.pass(500);
        let next = Consumer::new(mesh, B, "q", 99);
        mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
        assert_eq!(
            (mesh.cluster(A).drained, mesh.depths("q")),
            (true, vec![0, 0, 10])
        );
        isolate(mesh, A);
        mesh[C].kill(owner.c);
        mesh.pass(1_000);
        assert_eq!(next.numbers(mesh), Vec::from_iter(0..10));
    });
}

#[test]
fn a_drained_group_stays_in_order_when_a_part_of_it_has_been_lent_before() {
    for (first, second) in [(B, C), (C, B)] {
        clusters(|mesh| {
            declare(mesh, &[]);
            let borrower = Consumer::new(mesh, first, "q", 3);
            send(mesh, A, "q", (0..3).map(|n| grouped(n, "g")));
            mesh.pass(500);
            mesh[first].kill(borrower.c);
            mesh.pass(5_000);
            send(mesh, A, "q", (3..6).map(|n| grouped(n, "g")));
            mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
            let owner = Consumer::new(mesh, second, "q", 1);
            let next = Consumer::new(mesh, first, "q", 99);
            // Activity after `next` has come makes the return delay apply.
            mesh[second][owner.c].receiver("q", 1);
            mesh.pass(100);
            mesh[second].kill(owner.c);
            mesh.pass(5_000);
            assert_eq!(next.numbers(mesh), Vec::from_iter(0..6));
        });
    }
}

#[test]
fn a_drain_keeps_sending_groups_to_one_node_when_the_consumers_move() {
    for (first, second) in [(B, C), (C, B)] {
        clusters(|mesh| {
            let owner = Consumer::new(mesh, first, "q", 2);
            mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
            send(mesh, A, "q", (0..5).map(|n| grouped(n, "g")));
            mesh.pass(500);
            let next = Consumer::new(mesh, second, "q", 2);
            mesh[first].kill(owner.c);
            mesh.pass(5_000);
            assert_eq!(next.numbers(mesh), [0, 1]);
            send(mesh, A, "q", (5..10).map(|n| grouped(n, "g")));
            mesh.pass(500);
            let last = Consumer::new(mesh, first, "q", 99);
            mesh.pass(3_000);
            assert_eq!(last.numbers(mesh), [0_u64; 0]);
            mesh[second].kill(next.c);
            mesh.pass(5_000);
            assert_eq!(last.numbers(mesh), Vec::from_iter(0..10));
        });
    }
}

#[test]
fn a_drain_moves_no_group_while_its_own_consumer_has_a_part_of_it() {
    clusters(|mesh| {
        let owner = Consumer::new(mesh, A, "q", 2);
        send(mesh, A, "q", (0..10).map(|n| grouped(n, "g")));
        mesh.pass(500);
        let next = Consumer::new(mesh, B, "q", 99);
        mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
        mesh.pass(1_000);
        assert_eq!(
            (owner.numbers(mesh), next.numbers(mesh)),
            (vec![0, 1], vec![])
        );
        owner.accept_all(mesh);
        assert_eq!(next.numbers(mesh), Vec::from_iter(2..10));
    });
}

#[test]
fn the_last_value_is_the_last_of_all_nodes() {
    clusters(|mesh| {
        declare(mesh, &[("last_value_key", "x")]);
        for (number, node) in (0..).zip([A, B, C, B, A, C]) {
            send(mesh, node, "q", [tagged(number, number % 2)]);
            mesh.run();
        }
        assert_eq!(mesh.consume(B, "q", 500), fresh([4, 5]));
    });
}

#[test]
fn a_waiting_consumer_on_any_node_gets_every_value() {
    for (producer, consumer) in [(A, B), (B, A), (B, B), (B, C)] {
        clusters(|mesh| {
            declare(mesh, &[("last_value_key", "x"), ("home", "a")]);
            let waiting = Consumer::new(mesh, consumer, "q", 100);

            send(mesh, producer, "q", (0..20).map(|number| tagged(number, 1)));
            mesh.pass(1_000);

            let expected: Vec<u64> = (0..20).collect();
            assert_eq!(
                waiting.numbers(mesh),
                expected,
                "from {producer} to {consumer}"
            );
        });
    }
}

#[test]
fn a_consumer_on_another_node_without_credit_gets_only_the_last_value() {
    clusters(|mesh| {
        declare(mesh, &[("last_value_key", "x"), ("home", "a")]);
        let busy = Consumer::new(mesh, B, "q", 1);

        send(mesh, C, "q", (0..20).map(|number| tagged(number, 1)));
        mesh.pass(1_000);
        mesh[B][busy.c].credit(busy.link, 100);
        mesh.pass(1_000);

        assert_eq!(busy.numbers(mesh), [0, 19]);
    });
}

#[test]
fn a_waiting_consumer_with_a_selector_on_another_node_gets_a_burst_for_a_ring() {
    clusters(|mesh| {
        let ring = [
            ("max_messages", "2"),
            ("full", "drop-oldest"),
            ("limit_ready_only", "true"),
        ];
        declare(mesh, &ring);
        let c = mesh[B].client("selective");
        let link = select(&mut mesh[B], c, "x = 1", 100);
        mesh.pass(1_000);

        send(mesh, A, "q", (0..20).map(|number| tagged(number, 1)));
        mesh.pass(1_000);

        let expected: Vec<u64> = (0..20).collect();
        assert_eq!(mesh[B][c].numbers(link), expected);
    });
}

#[test]
fn a_confirm_or_commit_precedes_what_is_sent_next_through_any_node() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        let producers = [(B, "w"), (A, "x"), (C, "y"), (A, "z")].map(|(node, name)| {
            let (c, control) = coordinator::controlled(&mut mesh[node], name);
            (node, c, control, mesh[node][c].sender("q"))
        });
        mesh.pass(100);

        for (number, (node, c, control, s)) in (0..8).zip(producers.into_iter().cycle()) {
            let (link, token) = if number < 4 {
                (s, mesh[node][c].send(s, Msg::new(number).bytes()))
            } else {
                let txn = coordinator::declare(&mut mesh[node], c, control);
                mesh[node][c].send_in(&txn, s, Msg::new(number).bytes(), true);
                mesh[node].run();
                (
                    control,
                    mesh[node][c].request(
                        control,
                        &Request::Discharge(Discharge {
                            txn_id: &txn,
                            fail: false,
                        }),
                    ),
                )
            };

            mesh[node].run();
            assert!(
                (0..1_000)
                    .any(|_| mesh[node][c].confirmed(link).contains(&token)
                        || (mesh.turn(), false).1)
            );
        }

        assert_eq!(mesh.consume(B, "q", 1_500), fresh(0..8));
    });
}

#[test]
fn confirms_wait_for_a_silent_home() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        mesh.muted.push(A);
        let (producer, link) = fill_unconfirmed(mesh, B, 0..3);
        mesh.pass(2_000);
        assert_eq!(mesh[B][producer].confirmed(link).len(), 0);

        mesh.muted.clear();
        mesh.pass(2_000);
        assert_eq!(mesh[B][producer].confirmed(link).len(), 3);
        assert_eq!(mesh.consume(C, "q", 1_500), fresh(0..3));
    });
}

#[test]
fn the_home_drops_duplicates_but_not_what_returns_or_an_operator_moves() {
    clusters(|mesh| {
        declare(mesh, &[("home", "b")]);
        for (number, node) in (0..).zip([A, B, C]) {
            send(
                mesh,
                node,
                "q",
                [
                    identified(number, "small"),
                    identified(10 + number, "large").length(1_100_000),
                ],
            );
            mesh.run();
        }

        let brief = Consumer::new(mesh, C, "q", 9);
        mesh[C][brief.c].close();

        send(mesh, C, "parked", [identified(20, "small")]);
        mesh.pass(100);
        ask(
            mesh,
            C,
            Command::QueueMove {
                from: "parked".into(),
                to: "q".into(),
                limit: 1,
            },
        );

        assert_eq!(
            mesh.consume(A, "q", 500),
            super::after_close([0, 10, 20], 2)
        );
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn the_home_keeps_messages_of_two_sources_that_state_the_same_id() {
    for (length, crashes) in [(100, false), (100, true), (1_100_000, false)] {
        clusters(|mesh| {
            declare(mesh, &[("home", "b")]);
            mesh.execute(A, crate::forwarding::rule("in.* > q"));
            for source in ["in.1", "in.2"] {
                send(mesh, A, source, []);
            }
            mesh.pass(100);

            if crashes {
                isolate(mesh, B);
            }
            for (number, source) in [(1, "in.1"), (2, "in.2"), (3, "in.2")] {
                let message = identified(number, "x").length(length);
                if crashes {
                    offer(mesh, A, source, [message]);
                } else {
                    send(mesh, A, source, [message]);
                }
                mesh.run();
            }
            if crashes {
                mesh.crash(A);
                mesh.isolated.clear();
            }

            assert_eq!(mesh.consume(B, "q", 10_000), fresh([1, 2]));
        });
    }
}

fn fill_with_equal_ids(mesh: &mut Mesh, delay_ms: Option<i64>) {
    mesh.execute(A, crate::forwarding::rule("in.* > q"));
    for (number, source) in [(1, "in.1"), (2, "in.2")] {
        send(
            mesh,
            A,
            source,
            [identified_with_delay(number, "x", delay_ms)],
        );
        mesh.pass(100);
    }
}

/// Gives a single broker a backlog of two messages that state the same id, calls `meanwhile`, and
/// checks that both reach a home on another node.
fn check_backlog_with_equal_ids(meanwhile: impl Fn(&mut Mesh)) {
    check_delayed_backlog_with_equal_ids(None, meanwhile);
}

fn check_delayed_backlog_with_equal_ids(delay_ms: Option<i64>, meanwhile: impl Fn(&mut Mesh)) {
    meshes(2, |mesh| {
        fill_with_equal_ids(mesh, delay_ms);
        meanwhile(mesh);

        for node in [A, B] {
            mesh.join(node, "main", "correct horse battery");
            mesh.pass(15_000);
        }
        ask(mesh, A, crate::address_settings::change("q", "home=b"));
        assert_eq!(mesh.consume(B, "q", 10_000), fresh([1, 2]));
    });
}

/// Restarts node A with these stored values for the start of the marking and the mark of `q`.
fn restart_with_marks(mesh: &mut Mesh, since: Option<&'static [u8]>, mark: Option<&'static [u8]>) {
    store_marks(mesh, since, mark);
    mesh.crash(A);
}

fn store_marks(mesh: &mut Mesh, since: Option<&'static [u8]>, mark: Option<&'static [u8]>) {
    let queue = mesh[A].queue("q").id.0.to_be_bytes().to_vec();
    let mut batch = Batch::default();
    for (key, value) in [(Vec::new(), since), (queue, mark)] {
        batch.push(Op::Meta(Box::new(Meta {
            kind: 37,
            key: key.into(),
            value: value.map(Into::into),
        })));
    }
    mesh[A].memory.handle(ShardId(0)).submit(batch);
}

#[test]
fn the_home_keeps_a_backlog_from_before_the_cluster() {
    check_backlog_with_equal_ids(|_| {});
}

#[test]
fn the_home_keeps_a_backlog_of_a_version_without_marks() {
    check_backlog_with_equal_ids(|mesh| restart_with_marks(mesh, None, None));
}

#[test]
fn the_home_keeps_messages_that_fall_due_after_an_upgrade() {
    check_delayed_backlog_with_equal_ids(Some(10_000), |mesh| {
        restart_with_marks(mesh, None, None);

        // The exemption must outlast the first run of the new version.
        mesh.pass(1_000);
        mesh.crash(A);
    });
}

#[test]
fn a_crash_in_the_first_start_after_an_upgrade_loses_no_mark() {
    for seed in 0..4 {
        check_delayed_backlog_with_equal_ids(Some(10_000), |mesh| {
            store_marks(mesh, None, None);
            mesh[A].hold_store();
            mesh[A].crash(0);

            // Only the registry's writes become durable.
            for _ in 0..3 {
                mesh[A].run();
                mesh[A].memory.flush(ShardId(0), usize::MAX);
            }
            mesh[A].crash(seed);
            mesh[A].free_store();
        });
    }
}

#[test]
fn the_first_stored_format_of_marks_still_opens() {
    check_backlog_with_equal_ids(|mesh| restart_with_marks(mesh, Some(&[0; 8]), Some(&[1])));
    check_backlog_with_equal_ids(|mesh| {
        restart_with_marks(mesh, Some(&[1, 0, 0, 0, 0, 0, 0, 0]), None)
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn duplicate_ids_move_with_the_home_and_overtake_no_message() {
    for turns in (0..40).step_by(8) {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            send(mesh, A, "q", [identified(0, "consumed")]);
            assert_eq!(mesh.consume(A, "q", 1_500), fresh([0]));
            send(mesh, A, "q", [identified(1, "waiting")]);

            mesh[A].command(0, Command::Network(NetworkCommand::ClusterDrain(true)));
            (0..turns).for_each(|_| _ = mesh.turn());
            send(mesh, A, "q", [identified(2, "late")]);
            mesh.pass(1_000);
            assert!(mesh.cluster(A).drained);

            isolate(mesh, A);
            mesh.crash(B);
            for node in [B, C] {
                send(
                    mesh,
                    node,
                    "q",
                    ["consumed", "waiting", "late"].map(|id| identified(9, id)),
                );
            }
            send(mesh, C, "q", [identified(3, "new")]);

            assert_eq!(
                Vec::from_iter(mesh.consume(C, "q", 3_000).iter().map(|got| got.0)),
                [1, 2, 3],
                "{turns}"
            );
        });
    }
}

#[test]
fn a_full_home_takes_its_messages_back() {
    clusters(|mesh| {
        declare(
            mesh,
            &[("home", "a"), ("max_messages", "5"), ("exclusive", "true")],
        );
        let first = Consumer::new(mesh, B, "q", 5);
        fill(mesh, A, 0..5);
        mesh.pass(300);
        fill_unconfirmed(mesh, C, 5..15);
        mesh[B][first.c].close();
        assert_eq!(mesh.consume(C, "q", 1_500), super::after_close(0..15, 5));
    });
}

#[test]
fn a_drain_moves_the_home_in_order_and_its_end_brings_it_back() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        let local = Consumer::new(mesh, A, "q", 2);
        fill(mesh, B, 0..10);

        mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
        fill(mesh, B, 10..20);
        assert!(!mesh.cluster(A).drained);

        mesh[A][local.c].close();
        mesh.pass(500);
        assert_eq!(
            (mesh.cluster(A).drained, mesh.depths("q")),
            (true, vec![0, 20, 0])
        );

        isolate(mesh, A);
        let remote = Consumer::new(mesh, C, "q", 12);
        remote.accept_all(mesh);
        assert_eq!(remote.numbers(mesh), Vec::from_iter(0..12));
        remote.accept_all(mesh);

        mesh.fill(B, "other", 0..1);
        assert_eq!(
            mesh.consume(C, "other?exclusive=true", 500),
            fresh([0]),
            "a new home needs no particular node"
        );

        mesh.crash(A);
        heal(mesh);
        assert_eq!(
            (mesh.depths("q"), mesh.consume(B, "q", 500)),
            (vec![8, 0, 0], fresh(12..20))
        );
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn what_a_consumer_hands_back_after_a_handover_keeps_its_order() {
    for (node, credit) in [(B, 4), (B, 15), (C, 4), (C, 15)] {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            let local = Consumer::new(mesh, A, "q", 1);
            fill(mesh, B, 0..10);

            mesh.ask(A, NetworkCommand::ClusterDrain(true)).unwrap();
            [B, C]
                .into_iter()
                .for_each(|node| fill(mesh, node, (10..20).map(|n| n + 100 * node as u64)));
            mesh[A][local.c].close();
            mesh.pass(500);

            let first = Consumer::new(mesh, node, EXCLUSIVE, credit);
            mesh[node][first.c].close();

            let numbers = Vec::from_iter(
                mesh.consume(C, EXCLUSIVE, 3_000)
                    .into_iter()
                    .map(|(number, _)| number),
            );
            assert_eq!(
                (&numbers[..10], numbers.len()),
                (&Vec::from_iter(0..10)[..], 30),
                "{node} {credit}"
            );
        });
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_crash_during_a_handover_keeps_the_order() {
    for (turns, node) in (2..40)
        .step_by(5)
        .flat_map(|turns| [(turns, A), (turns, B)])
    {
        clusters(|mesh| {
            declare(mesh, &[("home", "a")]);
            fill(mesh, B, 0..10);
            mesh.run();
            mesh[A].command(0, Command::Network(NetworkCommand::ClusterDrain(true)));
            (0..turns).for_each(|_| _ = mesh.turn());
            fill(mesh, B, 10..20);
            mesh.crash(node);
            assert_eq!(mesh.consume(C, "q", 3_000), fresh(0..20), "{turns} {node}");
        });
    }
}

#[test]
fn nodes_hold_messages_for_an_unreachable_home_until_it_is_abandoned() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        fill(mesh, A, [99]);
        isolate(mesh, A);
        fill_unconfirmed(mesh, B, 0..5);
        assert_eq!(mesh.consume(B, "q", 20_000), []);
        assert!(mesh[B].alarms().contains(&"home-unreachable"));
        ask(
            mesh,
            B,
            Command::Network(NetworkCommand::AbandonPeer("a".into())),
        );
        assert_eq!(mesh.consume(C, "q", 2_000), fresh(0..5));
    });
}

#[test]
fn a_poll_finds_the_message_that_was_just_sent_to_its_node() {
    clusters(|mesh| {
        declare(mesh, &[("home", "a")]);
        let poller = Consumer::new(mesh, B, "q", 0);
        for number in 0..3 {
            fill(mesh, B, [number]);
            mesh[B][poller.c].credit(poller.link, 1);
            mesh[B][poller.c].drain(poller.link);
            mesh.pass(200);
            assert_eq!(poller.numbers(mesh), Vec::from_iter(0..=number));
        }
    });
}

#[test]
fn the_home_of_a_spread_queue_ends_after_its_exclusive_consumer() {
    clusters(|mesh| {
        declare(mesh, &[("home", "none")]);
        assert_eq!(mesh.consume(B, EXCLUSIVE, 500), []);
        fill(mesh, A, 0..1);
        assert_eq!(
            (mesh.depths("q"), mesh.consume(C, "q", 31_000)),
            (vec![0, 1, 0], fresh([0]))
        );
        fill(mesh, A, 1..2);
        assert_eq!(mesh.depths("q"), [1, 0, 0]);
    });
}
