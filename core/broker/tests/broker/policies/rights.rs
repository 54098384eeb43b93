//! Who may set policies, and what a policymaker's policy may do.

use super::{DLX, TO_DLX, command, deletion, length_limit, put, reject, set, show};
use crate::address_settings::{change, declaration, declare};
use crate::amqp091::client::Rabbit;
use crate::amqp091::virtual_hosts::put_host;
use crate::artemis::client::{Core, DENIED, QueueSpec};
use crate::permissions::{run_as, users};
use crate::world::{World, each};
use packhorse_access::Regex;
use packhorse_broker::{Command, ForwardingRule, PolicyCommand, RoutingCommand};
use packhorse_model::{Host, PRIVATE_DEAD_LETTER_QUEUE};

/// Sets the users. The policymaker `ann` has `permissions`.
fn set_users(world: &mut World, permissions: &str) {
    set_users_with_regexes(world, permissions, &[]);
}

/// As [`set_users`]. The policymaker `rex` has all rights on `expressions`.
fn set_users_with_regexes(world: &mut World, permissions: &str, expressions: &[&str]) {
    let mut all = users(&[
        ("admin", "admin"),
        ("viewer", "viewer"),
        ("untagged", "#=all"),
        ("ann", permissions),
        ("rex", ""),
    ]);

    for name in ["ann", "rex"] {
        let user = all.get_mut(name).unwrap();
        user.set_tags(vec!["policymaker".into()]).unwrap();
    }
    for expression in expressions {
        let rex = all.get_mut("rex").unwrap();
        let regex = Regex::new(expression).unwrap();
        rex.grant_regex(Host::DEFAULT, regex, "all".parse().unwrap())
            .unwrap();
    }
    world.set_users(all);
}

#[test]
fn a_policy_needs_an_administrator_or_a_policymaker_with_the_rights_for_all_that_it_does() {
    each(|world| {
        world.ask(put_host("h", None));
        let expressions = ["^app-.*", r"^(?!amq\.|secret|app)"];
        set_users_with_regexes(world, "app.#=all log.#=receive", &expressions);
        set(world, "general # max-length=5");

        for (user, policy, outcome) in [
            ("viewer", "p app.#", "forbidden"),
            ("untagged", "p app.#", "forbidden"),
            ("ann", "p app.# max-length=1", "done"),
            (
                "ann",
                r"p ~^app\.(a|b) dead-letter-exchange=app.dlx",
                "done",
            ),
            ("ann", "p app.# dead_letter=app.dead.{queue}", "done"),
            ("ann", "p log.# message-ttl=5", "done"),
            ("ann", "p log.# expires=5", "forbidden"),
            ("ann", "p app.# operator=true", "forbidden"),
            ("ann", "p app.# vhost=h", "forbidden"),
            ("ann", "p #", "forbidden"),
            ("ann", "general app.#", "forbidden"),
            ("ann", r"p ~^app\.|secret", "forbidden"),
            ("ann", r"p ~app\.", "forbidden"),
            ("ann", "p app.# dead_letter=secret", "forbidden"),
            ("ann", "p app.# expiry=DLQ.{queue}", "forbidden"),
            ("ann", "p app.# dead-letter-exchange=secret", "forbidden"),
            ("ann", "p app.# dead-letter-exchange=", "forbidden"),
            ("ann", "p app.# alternate-exchange=secret", "forbidden"),
            ("rex", "r ~^app-[0-9] dead-letter-exchange=app-dlx", "done"),
            ("rex", r"r ~^(?!amq\.|secret|app) max-length=1", "done"),
            ("rex", "r ~^app", "forbidden"),
            ("rex", "r ~.*", "forbidden"),
            ("admin", "a # operator=true max-length=1", "done"),
            ("ann", "p app.# max-length=2", "done"),
            ("ann", "p app.# dead_letter=app.dead.{queue}", "forbidden"),
        ] {
            assert_eq!(run_as(world, user, put(policy)), outcome, "{user} {policy}");
        }
        assert_eq!(run_as(world, "ann", deletion("general")), "forbidden");
        assert_eq!(run_as(world, "ann", deletion("p")), "done");

        let list = || command(PolicyCommand::List(Some("/".into())));
        assert_eq!(
            ["viewer", "ann", "untagged"].map(|user| run_as(world, user, list())),
            ["done", "done", "forbidden"]
        );
    });
}

#[test]
fn a_policymaker_who_loses_a_right_gets_no_more_dead_letters() {
    for route in [TO_DLX, "dead_letter=dead"] {
        each(|world| {
            set_users(world, "q=all dlx=all dead=all");
            let mut c = Rabbit::connect_as(world, "admin");
            c.expect(world, &format!("{DLX}; queue q"), "");
            assert_eq!(run_as(world, "ann", put(&format!("p q {route}"))), "done");
            reject(world, &mut c, "q", "a");

            set_users(world, "dlx=all dead=all");
            reject(world, &mut c, "q", "b");
            c.drain(world, "dead", "a");
            c.drain(world, "DLQ", "b");
        });
    }
}

#[test]
fn a_policymakers_routing_key_does_not_borrow_the_rights_of_the_queues_declarer() {
    each(|world| {
        set_users(world, "q=all");
        let mut c = Rabbit::connect_as(world, "admin");
        c.expect(world, "queue secret; queue q x-dead-letter-exchange=", "");
        let policy = put("p q dead-letter-routing-key=secret");
        assert_eq!(run_as(world, "ann", policy), "done");

        reject(world, &mut c, "q", "x");
        c.drain(world, "secret", "");
        c.drain(world, "DLQ", "x");
    });
}

#[test]
fn a_publisher_cannot_choose_any_queue_through_a_policy_with_the_default_exchange() {
    each(|world| {
        set_users(world, "app.#=all");
        set(world, "p app.q dead-letter-exchange=");
        let mut admin = Rabbit::connect_as(world, "admin");
        admin.expect(world, "queue secret", "");

        let mut c = Rabbit::connect_as(world, "ann");
        let setup = "exchange app.e fanout; queue app.q; queue app.own; bind app.e app.q -";
        c.expect(world, setup, "");
        c.expect(world, "send app.e secret a; send app.e app.own b", "");
        c.expect(world, "get app.q", "a");
        c.expect(world, "get app.q", "b");
        c.expect(world, "reject 1; reject 2", "");

        admin.drain(world, "secret", "");
        admin.drain(world, "app.own", "b");
        admin.drain(world, "DLQ", "a");
    });
}

#[test]
fn a_policymaker_gets_no_messages_of_a_foreign_address_or_exclusive_queue() {
    for route in [TO_DLX, "dead_letter=dead"] {
        each(|world| {
            set_users(world, "app.#=all dlx=all dead=all");
            let mut c = Rabbit::connect_as(world, "admin");
            c.expect(
                world,
                &format!("{DLX}; queue app.any; queue app.private +exclusive"),
                "",
            );
            assert_eq!(
                run_as(world, "ann", put(&format!("p app.# {route}"))),
                "done"
            );

            let rule = ForwardingRule::anycast("secret", "app.any", None);
            world.ask(Command::Routing(RoutingCommand::RulePut(rule)));

            let mut ann = Rabbit::connect_as(world, "ann");
            ann.expect(world, "queue app.own +exclusive", "");
            reject(world, &mut ann, "app.own", "own");
            reject(world, &mut c, "app.any", "secret");
            reject(world, &mut c, "app.private", "private");
            c.drain(world, "dead", "own");
        });
    }
}

#[test]
fn the_right_to_send_does_not_switch_off_the_settings_of_a_queue() {
    for setting in ["max_messages=2", "ttl_ms=500", "max_deliveries=2"] {
        each(|world| {
            declare(world, "victim", setting);
            declare(world, "app.old", "");

            for (rights, outcome) in [
                ("send,create", "forbidden"),
                ("send,create,receive", "done"),
            ] {
                set_users(world, &format!("app.#=all #={rights}"));
                for command in [
                    declaration("app.new", "dead_letter=victim"),
                    change("app.old", "expiry=victim"),
                    put("p app.# dead_letter=victim"),
                    put("p app.# dead_letter=victim.{queue}"),
                ] {
                    assert_eq!(run_as(world, "ann", command), outcome, "{setting}");
                }
            }
        });
    }
}

#[test]
fn only_an_administrator_exempts_a_dead_letter_queue_from_an_operator_policy() {
    each(|world| {
        set_users(world, "#=all");
        set(world, "cap # operator=true max-length=1 message-ttl=500");
        for command in [
            declaration("q", "dead_letter=dead"),
            declaration("q", "expiry=q"),
            put("p q dead_letter=dead"),
            put("p q dead_letter=dead.{queue}"),
        ] {
            assert_eq!(run_as(world, "ann", command), "forbidden");
        }
        assert!(show(world, "dead").ignored.is_empty());

        // Once it is a dead-letter queue, others may name it too.
        for user in ["admin", "ann"] {
            assert_eq!(
                run_as(world, user, declaration(user, "dead_letter=dead")),
                "done"
            );
        }
        let mut c = Rabbit::connect_as(world, "ann");
        reject(world, &mut c, "ann", "a");
        reject(world, &mut c, "ann", "b");
        world.pass(1_000);
        c.drain(world, "dead", "a b");
        assert!(show(world, "dead").ignored.contains(&"max_messages"));
    });
}

#[test]
fn a_policymaker_sends_no_letters_to_a_queue_on_a_foreign_address() {
    for route in [
        "dead_letter=app.any",
        "dead-letter-exchange= dead-letter-routing-key=app.any",
    ] {
        each(|world| {
            set_users(world, "app.#=all");
            let mut c = Rabbit::connect_as(world, "admin");
            c.expect(world, "queue app.any; queue app.q", "");
            assert_eq!(
                run_as(world, "ann", put(&format!("p app.q {route}"))),
                "done"
            );

            let rule = ForwardingRule::anycast("secret", "app.any", None);
            world.ask(Command::Routing(RoutingCommand::RulePut(rule)));
            reject(world, &mut c, "app.q", "a");
            c.drain(world, "app.any", "");
            c.drain(world, "DLQ", "a");
        });
    }
}

#[test]
fn a_queue_on_a_dead_letter_address_does_not_escape_an_operator_policy() {
    each(|world| {
        set_users(world, "#=all");
        set(world, "cap # operator=true max-length=1");

        let spec = QueueSpec {
            address: "DLQ",
            ..QueueSpec::anycast("mine")
        };
        Core::connect_as(world, "ann")
            .create_queue(world, spec)
            .fails(DENIED, "operator");
    });
}

#[test]
fn a_policymakers_limit_spares_foreign_addresses_and_exclusive_queues() {
    for pattern in ["app.#", r"~^app\."] {
        each(|world| {
            set_users(world, "app.#=all");
            set(world, "general # max-length=5");
            let policy = put(&format!("p {pattern} priority=1 max-length=1"));
            assert_eq!(run_as(world, "ann", policy), "done");

            let queues = "queue app.foreign; queue app.near; queue app.private +exclusive";
            Rabbit::connect_as(world, "admin").expect(world, queues, "");
            Rabbit::connect_as(world, "ann").expect(world, "queue app.own +exclusive", "");
            for (address, queue) in [("secret", "app.foreign"), ("app.jobs", "app.near")] {
                let rule = RoutingCommand::RulePut(ForwardingRule::anycast(address, queue, None));
                world.ask(Command::Routing(rule));
            }

            for (queue, limit) in [
                ("app.foreign", 5),
                ("app.private", 5),
                ("app.near", 1),
                ("app.own", 1),
            ] {
                assert_eq!(length_limit(world, queue), Some(limit), "{queue}");
            }
            world.restart();
            assert_eq!(length_limit(world, "app.foreign"), Some(5));
        });
    }
}

#[test]
fn an_expression_that_matches_dlq_reveals_no_unroutable_letters() {
    each(|world| {
        set_users_with_regexes(world, "", &["^(?!secret)"]);
        set(world, "p secret dead-letter-exchange=amq.direct");
        let mut c = Rabbit::connect_as(world, "admin");
        c.expect(world, "queue DLQ; queue secret", "");

        reject(world, &mut c, "secret", "x");
        c.drain(world, "DLQ", "");
        assert_eq!(world.counts(PRIVATE_DEAD_LETTER_QUEUE).0, 1);
    });
}

#[test]
fn a_declaration_needs_the_right_manage_if_the_new_type_retains_less() {
    each(|world| {
        world.set_users(users(&[("ann", "#=create"), ("bob", "#=create,manage")]));
        world.declare("q");
        set(world, "small # apply_to=quorum_queues retain_bytes=1000");

        let mut ann = Rabbit::connect_as(world, "ann");
        ann.expect(world, "queue q x-queue-type=quorum", "403");
        assert_eq!(show(world, "q").policy.retain_bytes, None);

        let mut bob = Rabbit::connect_as(world, "bob");
        bob.expect(world, "queue q x-queue-type=quorum", "");
        assert_eq!(show(world, "q").policy.retain_bytes, Some(1000));
    });
}
