//! Settings by address pattern, the own settings of queues, and their changes on a running broker.

use crate::permissions::{run_as, users};
use crate::timers::{delayed, send, take};
use crate::transactions::{ready, received};
use crate::world::{Msg, World, each, number};
use packhorse_broker::{Command, Reply, SettingsCommand};
use packhorse_model::{AddressRule, PolicyPatch};

/// Reads `name=value` pairs.
fn patch(text: &str) -> PolicyPatch {
    let mut patch = PolicyPatch::default();
    text.split(' ')
        .filter_map(|pair| pair.split_once('='))
        .for_each(|(name, value)| patch.set(name, value).unwrap());
    patch
}

pub(crate) fn declaration(name: &str, settings: &str) -> Command {
    Command::Settings(SettingsCommand::Declare {
        name: name.into(),
        own: patch(settings),
    })
}

/// A name without a value is unset.
pub(crate) fn change(name: &str, settings: &str) -> Command {
    let unset = settings
        .split(' ')
        .filter(|word| !word.contains('='))
        .map(String::from)
        .collect();
    Command::Settings(SettingsCommand::Update {
        name: name.into(),
        set: patch(settings),
        unset,
    })
}

pub(crate) fn declare(world: &mut World, name: &str, settings: &str) {
    let reply = world.ask(declaration(name, settings));
    assert!(matches!(reply, Reply::Created { .. }), "{reply:?}");
}

pub(crate) fn update(world: &mut World, name: &str, settings: &str) {
    let reply = world.ask(change(name, settings));
    assert!(matches!(reply, Reply::Changed { .. }), "{reply:?}");
}

/// Sets pairs of a pattern and its settings until the next restart.
pub(crate) fn set_rules(world: &mut World, rules: &[(&str, &str)]) {
    let rules = rules
        .iter()
        .map(|(pattern, settings)| AddressRule::new(pattern.parse().unwrap(), patch(settings)));
    for shard in 0..world.kind.shards {
        world.ask_at(
            shard.into(),
            Command::Settings(SettingsCommand::SetRules(rules.clone().collect())),
        );
    }
}

#[test]
fn own_settings_override_specific_patterns_which_override_general_ones() {
    each(|world| {
        let limits = |world: &mut World| {
            let settings = ["a.own", "a.b", "z"].map(|name| world.queue(name).settings);
            settings.map(|settings| (settings.delivery_limit, settings.limits.max_messages))
        };

        declare(world, "a.own", "max_deliveries=10");
        world.fill("a.b", [1]);
        world.crash(1);

        set_rules(
            world,
            &[
                ("a.*", "max_deliveries=2"),
                ("#", "max_deliveries=3 max_messages=7"),
            ],
        );
        world.fill("z", [1]);
        assert_eq!(limits(world), [(10, Some(7)), (2, Some(7)), (3, Some(7))]);

        declare(world, "a.b", "");
        assert_eq!(
            world.refused(declaration("a.b", "ttl_ms=5")),
            "queue-exists"
        );

        update(world, "a.own", "max_deliveries max_messages=9");
        assert_eq!(limits(world)[0], (2, Some(9)));

        world.crash(2);
        assert_eq!(limits(world), [(10, Some(9)), (10, None), (10, None)]);
    });
}

#[test]
fn a_changed_limit_reaches_attached_producers() {
    each(|world| {
        set_rules(world, &[("q", "max_messages=2")]);
        let c = world.client("c");
        let s = world[c].sender("q");
        world.run();
        for n in 0..10 {
            world[c].send(s, number(n));
        }
        world.run();
        assert_eq!(world[c].confirmed(s).len(), 2);
        set_rules(world, &[]);
        assert_eq!(world[c].confirmed(s).len(), 10);
        set_rules(world, &[("q", "max_messages=2 full=reject")]);
        world[c].send(s, number(10));
        world.run();
        assert!(world[c].links[s].outcomes[10].1.starts_with("rejected"));
    });
}

#[test]
fn patterns_set_targets_and_default_times() {
    each(|world| {
        let all = "ttl_ms=100 expiry=old dead_letter=dead";
        set_rules(
            world,
            &[
                ("#", all),
                ("late", "delivery_delay_ms=500"),
                ("lossy", "discard_expired=true"),
            ],
        );

        let c = world.client("c");
        let r = received(world, c, "q", [1, 2], 1);
        world[c].reject(r, 0, "app:no", "");
        send(world, "late", [Msg::new(3), delayed(4, 10).ttl(9_000)]);
        world.fill("lossy", [5]);

        world.pass(100);
        assert_eq!(
            (
                take(world, "late"),
                world.queue("lossy").counters.expired_total
            ),
            (vec![4], 1)
        );

        world.pass(450);
        assert_eq!(ready(world, &["late", "lossy"]), [1, 0]);

        world.pass(5_000);
        assert_eq!(
            (take(world, "old"), take(world, "dead")),
            (vec![2, 3], vec![1])
        );
    });
}

#[test]
fn auto_create_follows_the_patterns() {
    each(|world| {
        set_rules(
            world,
            &[("#", "auto_create=false"), ("open.#", "auto_create=true")],
        );
        let c = world.client("c");
        let links = ["open.q", "closed"].map(|address| world[c].sender(address));
        world.run();
        assert_eq!(
            links.map(|link| world[c].links[link].refused),
            [false, true]
        );
    });
}

#[test]
fn auto_delete_spares_queues_that_are_declared_used_or_not_empty() {
    each(|world| {
        set_rules(
            world,
            &[("#", "auto_delete=true auto_delete_delay_ms=3000")],
        );
        let names = [
            "declared",
            "filled",
            "scheduled",
            "consumed",
            "browsed",
            "produced",
            "unused",
        ];

        world.declare("declared");
        send(world, "filled", [Msg::new(1)]);
        send(world, "scheduled", [delayed(1, 60_000)]);
        send(world, "unused", []);

        let c = world.client("c");
        world[c].receiver("consumed", 0);
        world[c].browser("browsed", 0);
        world[c].sender("produced");
        world.run();

        let mut remain_after = |ms, closes| {
            if closes {
                world[c].close();
                world.run();
            }
            world.pass(ms);
            names
                .into_iter()
                .filter(|name| world.exists(name))
                .collect::<Vec<_>>()
        };

        assert_eq!(remain_after(2_999, false), names);
        assert_eq!(remain_after(9_000, false), names[..6]);
        assert_eq!(remain_after(6_000, true), names[..3]);
    });
}

#[test]
fn settings_need_rights_on_the_queue_and_on_its_targets() {
    each(|world| {
        world.declare("secret");
        world.set_users(users(&[(
            "ann",
            "q=create,send,manage new=create,send mine=all",
        )]));

        for (command, expected) in [
            (declaration("q", "expiry=queue://secret"), "forbidden"),
            (declaration("new", "expiry=mine"), "forbidden"),
            (declaration("q", "expiry=mine"), "done"),
            (change("q", "expiry=secret"), "forbidden"),
            (change("q", "auto_delete=true"), "forbidden"),
            (change("secret", "ttl_ms=1"), "forbidden"),
            (change("q", "ttl_ms=1"), "done"),
            (
                Command::Settings(SettingsCommand::Show {
                    name: "secret".into(),
                }),
                "forbidden",
            ),
            (
                Command::Settings(SettingsCommand::SetRules(Vec::new())),
                "forbidden",
            ),
        ] {
            assert_eq!(
                run_as(world, "ann", command.clone()),
                expected,
                "{command:?}"
            );
        }
    });
}
