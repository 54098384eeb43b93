//! Forwarding rules.

use crate::permissions::{run_as, users};
use crate::stomp::{drain, sends};
use crate::world::{Msg, World, each, number};
use packhorse_broker::{
    Command, ForwardingRule, OnFull, QueueLimits, QueuePatch, Reply, RoutingCommand,
};

/// Defines `FROM + TO...`, which copies, or `FROM > TO...`, which redirects. ` if SELECTOR` may
/// follow.
pub(crate) fn rule(text: &str) -> Command {
    let (route, selector) = text.split_once(" if ").unwrap_or((text, ""));
    let words = Vec::from_iter(route.split(' ').map(String::from));
    let rule = ForwardingRule {
        name: format!("to-{}", words[2].replace("://", "-")),
        selector: Some(selector.into()),
        from: words[0].clone(),
        redirect: words[1] == ">",
        to: words[2..].to_vec(),
    };
    Command::Routing(RoutingCommand::RulePut(rule))
}

fn define(world: &mut World, text: &str) {
    let reply = world.ask(rule(text));
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
}

fn numbers(world: &mut World, queue: &str) -> Vec<u64> {
    world
        .take(queue)
        .into_iter()
        .map(|(number, _)| number)
        .collect()
}

pub(crate) fn limit(world: &mut World, queue: &str, on_full: OnFull) {
    let limits = QueueLimits {
        max_messages: Some(2),
        max_bytes: None,
        on_full,
    };
    world.put(
        queue,
        QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        },
    );
}

#[test]
fn rules_copy_redirect_chain_and_survive_a_restart() {
    each(|world| {
        for text in [
            "q + audit topic://t",
            "q > red if color = 'red'",
            "red + last audit",
        ] {
            define(world, text);
        }
        world.restart();

        let c = world.stomp("");
        let subscriber = world.stomp("");
        subscriber.expect(world, "SUBSCRIBE id:0 destination:/topic/t", "");

        c.expect(
            world,
            "SEND destination:q|1; SEND destination:q color:red|2; SEND destination:q|3",
            "",
        );
        subscriber.expect(world, "", "1, 2, 3");

        world.ask(Command::Routing(RoutingCommand::RuleDelete(
            "to-audit".into(),
        )));
        c.expect(world, "SEND destination:q|4", "");

        for (queue, expected) in [
            ("q", "1, 3, 4"),
            ("audit", "1, 2, 3"),
            ("red", "2"),
            ("last", "2"),
        ] {
            drain(world, queue, expected);
        }
    });
}

#[test]
fn loops_and_ordinary_users_are_refused() {
    each(|world| {
        define(world, "a.1 + b");
        define(world, "b > topic://c");
        for text in ["x + x", "topic://c + a.1", "topic://* > z b", "a.* + a.2"] {
            assert!(
                format!("{:?}", world.ask(rule(text))).contains("would form a loop"),
                "{text}"
            );
        }
        world.set_users(users(&[("ann", "")]));
        assert_eq!(run_as(world, "ann", rule("secret + mine")), "forbidden");
    });
}

#[test]
fn a_crash_keeps_all_copies_of_a_message_or_none() {
    for seed in 0..12 {
        each(|world| {
            define(world, "q + a b");
            world.fill("q", [0]);
            let c = world.client("c");
            let link = world[c].sender("q");
            world.run();

            world.hold_store();
            for n in 1..=2 + seed {
                world.flush();
                world[c].send(link, number(n));
                world.run();
            }
            let confirmed = world[c].confirmed(link).len();

            world.crash(seed);
            world.free_store();

            let kept = numbers(world, "q");
            assert!(
                kept.len() > confirmed && kept.iter().copied().eq(0..kept.len() as u64),
                "{kept:?}"
            );
            assert_eq!(
                [numbers(world, "a"), numbers(world, "b")],
                [kept.clone(), kept]
            );
        });
    }
}

#[test]
fn copies_keep_their_order_whatever_their_size_and_number() {
    each(|world| {
        define(world, "q > a b");
        let c = world.client("c");
        let link = world[c].sender("q");
        world.run();

        for n in 0..6 {
            world[c].send(
                link,
                Msg::new(n)
                    .durable(true)
                    .length(if n % 3 == 1 { 2 << 20 } else { 100 })
                    .bytes(),
            );
        }
        world.run();
        assert_eq!(world[c].confirmed(link).len(), 6);

        world.fill("q", 6..3000);
        world.restart();

        assert!(
            ["a", "b"]
                .iter()
                .all(|queue| numbers(world, queue).into_iter().eq(0..3000))
        );
        assert_eq!(world.counts("q").0, 0);
    });
}

#[test]
fn copies_share_the_outcome_of_the_senders_transaction() {
    each(|world| {
        define(world, "q + a");
        for (body, end) in [("1", "ABORT"), ("2", "COMMIT")] {
            let frames = format!(
                "BEGIN transaction:t; SEND destination:q transaction:t|{body}; {end} transaction:t"
            );
            world.stomp("").expect(world, &frames, "");
        }
        drain(world, "q", "2");
        drain(world, "a", "2");
    });
}

#[test]
fn a_full_destination_delays_or_refuses_the_send() {
    each(|world| {
        for (on_full, answers, later, kept) in [
            (OnFull::Block, "RECEIPT 1", "RECEIPT 1", "1, 2, 3"),
            (OnFull::Reject, "RECEIPT 1, ERROR 1", "", "1, 2"),
        ] {
            let source = &format!("to-{on_full:?}");
            let full = on_full.as_str();
            limit(world, full, on_full);
            define(world, &format!("{source} + {full}"));
            let c = world.stomp("");
            c.expect(
                world,
                &sends(&format!("destination:{source} receipt:1"), "123"),
                &format!("RECEIPT 1, {answers}"),
            );
            drain(world, full, kept);
            c.expect(world, "", later);
            drain(world, source, kept);
        }
    });
}

#[test]
fn a_duplicate_is_recognized_per_source() {
    each(|world| {
        define(world, "in.* > a b");
        for source in ["1", "1", "2"] {
            let frame = format!(
                "SEND destination:in.{source} _AMQ_DUPL_ID:x persistent:true receipt:1|{source}"
            );
            world.stomp("").expect(world, &frame, "RECEIPT 1");
            world.restart();
        }
        drain(world, "a", "1, 2");
        drain(world, "b", "1, 2");
    });
}

#[test]
fn a_closing_producer_stops_waiting_for_a_full_target() {
    each(|world| {
        limit(world, "full", OnFull::Block);
        define(world, "in + full");
        let client = world.client("c");
        let link = world[client].sender("in");
        world.run();

        for number in 0..5 {
            world[client].send(link, Msg::new(number).durable(true).bytes());
        }
        world.run();
        assert_eq!(world[client].confirmed(link).len(), 2);

        world[client].detach(link, true);
        world.run();
        assert_eq!(world.queue("full").counters.blocked_producers, 0);
        assert_eq!(numbers(world, "full"), [0, 1, 2, 3, 4]);
    });
}

#[test]
fn concurrent_sends_of_one_id_to_a_single_target_are_all_confirmed() {
    each(|world| {
        world.declare("in");
        world.declare("out");
        define(world, "in > out");
        let producers = [(); 4].map(|()| world.stomp(""));

        world.hold_store();
        for producer in producers {
            let frame = "SEND destination:in _AMQ_DUPL_ID:x persistent:true receipt:1|1";
            producer.expect(world, frame, "");
        }

        world.free_store();
        for producer in producers {
            producer.expect(world, "", "RECEIPT 1");
        }
        drain(world, "out", "1");
    });
}

#[test]
fn a_producer_follows_changes_of_rules_and_targets() {
    each(|world| {
        define(world, "q > a");
        world.fill("q", 0..3);
        define(world, "q + b");
        world.fill("q", 3..6);
        assert_eq!(numbers(world, "b"), [3, 4, 5]);

        world.ask(Command::QueueDelete {
            name: "b".into(),
            force: true,
            by: None,
        });
        world.fill("q", 6..9);

        assert_eq!(numbers(world, "a"), Vec::from_iter(0..9));
        assert_eq!(numbers(world, "b"), [6, 7, 8]);
    });
}
