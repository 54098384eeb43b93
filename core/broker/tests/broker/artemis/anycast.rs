//! Anycast queues that have another address than their name, a filter or wildcards.

use super::client::*;
use super::letter_topics::fail;
use crate::address_settings::set_rules;
use crate::amqp091::client::Rabbit;
use crate::any_node::xa::clusters;
use crate::discards::discards;
use crate::permissions::{run_as, users};
use crate::world::{World, each, each_with, number};
use packhorse_artemis::property;
use packhorse_broker::{Command, DiscardReason, ForwardingRule, Reply, RoutingCommand};

const JOBS: QueueSpec<'_> = on("job", "jobs");

const fn on<'a>(address: &'a str, name: &'a str) -> QueueSpec<'a> {
    QueueSpec {
        address,
        ..QueueSpec::anycast(name)
    }
}

fn put_rule(name: &str, from: &str, to: &str) -> Command {
    let rule = ForwardingRule {
        name: name.into(),
        from: from.into(),
        to: vec![to.into()],
        ..ForwardingRule::default()
    };
    Command::Routing(RoutingCommand::RulePut(rule))
}

fn send_kind(world: &mut World, core: &mut Core, number: u64, kind: &str) {
    core.send(world, &message("job", number).with("kind", kind))
        .ok();
}

#[test]
fn a_queue_gets_the_messages_of_its_address_across_a_crash() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, JOBS).ok();
        core.fill(world, "job", [1]);
        world.crash(1);

        let mut core = Core::connect(world);
        core.fill(world, "job", [2]);
        core.fill(world, "job::jobs", [3]);
        core.consume(world, "job::jobs");
        assert_eq!(core.events(world), "1 2 3");
        assert_eq!(core.delivery(world, 1).message.address, "job");
    });
}

#[test]
fn queries_show_the_queues_of_an_address_and_their_filters() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, JOBS.filter("AMQPriority > 6"))
            .ok();

        let queue = core.query_queue(world, "jobs");
        assert_eq!(queue.address, "job");
        assert_eq!(queue.filter.as_deref(), Some("AMQPriority > 6"));
        assert_eq!(core.query_address(world, "job").queues, ["jobs"]);

        // A JMS producer would otherwise add a queue that nobody reads.
        assert!(core.query_queue(world, "job").exists);
    });
}

#[test]
fn other_protocols_use_the_address_and_the_qualified_name() {
    each_with(
        |config| config.auto_create = false,
        |world| {
            world.declare("jobs");
            world.ask(put_rule("jobs", "job", "job::jobs"));

            for source in ["job::jobs", "queue://job::jobs", "job"] {
                world.fill("job", [1]);
                world.fill("job::jobs", [2]);
                assert_eq!(world.take(source), [(1, 0), (2, 0)], "{source}");
            }

            let stomp = world.stomp("");
            stomp.expect(world, "SEND destination:/queue/job|3", "");
            stomp.expect(world, "SUBSCRIBE id:0 destination:job::jobs", "3");
        },
    );
}

#[test]
fn the_queues_of_an_address_take_turns_for_each_address() {
    each(|world| {
        let mut core = Core::connect(world);
        for (address, name) in [("a", "a1"), ("a", "a2"), ("b", "b1"), ("b", "b2")] {
            core.create_queue(world, on(address, name)).ok();
        }
        for number in 1..=4 {
            core.fill(world, "a", [number]);
            core.fill(world, "b", [number]);
        }

        let contents = ["a1", "a2", "b1", "b2"].map(|name| peek(world, name));
        assert_eq!(contents, ["1 3", "2 4", "1 3", "2 4"]);
    });
}

#[test]
fn a_duplicate_is_recognized_whichever_queue_is_next() {
    each(|world| {
        let mut core = Core::connect(world);
        for name in ["first", "second"] {
            core.create_queue(world, on("job", name)).ok();
        }
        for _ in 0..3 {
            core.send(world, &message("job", 1).with("_AMQ_DUPL_ID", "x"))
                .ok();
        }
        assert_eq!(peek(world, "first") + &peek(world, "second"), "1");
    });
}

#[test]
fn filters_choose_the_queue_and_an_unmatched_message_is_reported() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, on("job", "job").filter("kind='a'"))
            .ok();
        core.create_queue(world, JOBS.filter("kind='b'")).ok();

        for (number, kind) in [(1, "a"), (2, "b"), (3, "c"), (4, "b")] {
            send_kind(world, &mut core, number, kind);
        }
        assert_eq!([peek(world, "job"), peek(world, "jobs")], ["1", "2 4"]);
        assert!(world.logged("no queue's filter matches"));
        assert_eq!(discards(world), [(DiscardReason::Unrouted, 1)]);
    });
}

#[test]
fn a_transaction_commits_matched_and_unmatched_messages() {
    each(|world| {
        let mut core = Core::connect_in(world, Mode::Transacted);
        core.create_queue(world, JOBS.filter("kind='a'")).ok();
        send_kind(world, &mut core, 1, "a");
        send_kind(world, &mut core, 2, "b");
        assert_eq!(peek(world, "jobs"), "");

        core.commit(world).ok();
        assert_eq!(peek(world, "jobs"), "1");
    });
}

#[test]
fn a_queue_with_the_name_of_the_address_gets_a_share_whenever_it_is_created() {
    for specs in [[on("job", "job"), JOBS], [JOBS, on("job", "job")]] {
        each(|world| {
            let mut core = Core::connect(world);
            for spec in specs {
                core.create_queue(world, spec).ok();
            }
            core.fill(world, "job", 1..=4);
            assert_eq!([peek(world, "job"), peek(world, "jobs")], ["1 3", "2 4"]);
        });
    }
}

#[test]
fn a_qualified_name_reaches_only_its_queue_even_if_that_has_the_name_of_the_address() {
    each(|world| {
        let mut core = Core::connect(world);
        for spec in [on("job", "job"), JOBS] {
            core.create_queue(world, spec).ok();
        }
        core.fill(world, "job::job", 1..=2);
        world.fill("job::job", 3..=4);
        assert_eq!([peek(world, "job"), peek(world, "jobs")], ["1 2 3 4", ""]);
    });
}

#[test]
fn deleting_a_queue_takes_it_off_its_address() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, JOBS).ok();
        core.delete_queue(world, "jobs").ok();

        core.fill(world, "job", [1]);
        assert!(!world.exists("jobs"));
        assert_eq!(peek(world, "job"), "1");
    });
}

#[test]
fn all_nodes_follow_the_creation_and_the_deletion() {
    clusters(2, |mesh| {
        let mut creator = Core::connect(&mut mesh[0]);
        let mut sender = Core::connect(&mut mesh[1]);
        creator.create_queue(&mut mesh[0], JOBS);
        mesh.pass(1_000);
        creator.response(&mut mesh[0]).ok();

        sender.fill(&mut mesh[1], "job", [1]);
        assert_eq!(mesh.consume(0, "job::jobs", 1_000), [(1, 0)]);

        creator.delete_queue(&mut mesh[0], "jobs");
        mesh.pass(1_000);
        assert!(!sender.query_address(&mut mesh[1], "job").exists);
    });
}

#[test]
fn a_redirecting_rule_comes_before_the_queues_of_its_address() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, JOBS).ok();
        world.ask(crate::forwarding::rule("job > urgent if kind = 'u'"));

        send_kind(world, &mut core, 1, "u");
        send_kind(world, &mut core, 2, "other");
        assert_eq!([peek(world, "urgent"), peek(world, "jobs")], ["1", "2"]);
    });
}

#[test]
fn an_anycast_rule_must_have_the_name_of_its_queue() {
    each(|world| {
        let Reply::Refused(refusal) = world.ask(put_rule("other", "job", "job::jobs")) else {
            panic!("the rule was accepted");
        };
        assert!(refusal.detail.contains("that queue's name"), "{refusal:?}");

        world.ask(put_rule("jobs", "a", "b"));
        Core::connect(world)
            .create_queue(world, JOBS)
            .fails(ILLEGAL_STATE, "forwarding rule");
    });
}

#[test]
fn a_wildcard_queue_gets_a_copy_of_each_matching_message() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, QueueSpec::anycast("orders.*"))
            .ok();
        core.consume(world, "orders.*");

        core.fill(world, "orders.eu", [1]);
        world.fill("orders.us", [2]);
        core.fill(world, "orders.eu.late", [3]);

        assert_eq!(core.events(world), "1 2");
        assert_eq!(core.delivery(world, 1).message.address, "orders.eu");
        assert_eq!(peek(world, "orders.eu"), "1");
    });
}

#[test]
fn an_amqp_consumer_creates_a_wildcard_queue() {
    each(|world| {
        assert_eq!(world.take("orders.#"), []);
        world.fill("orders.eu", [1]);
        assert_eq!(world.take("orders.#"), [(1, 0)]);
    });
}

#[test]
fn a_queue_that_only_has_wildcards_in_its_name_is_refused() {
    each(|world| {
        world.fill("orders.*", [1]);
        let spec = ConsumerSpec {
            queue: "orders.*",
            ..ConsumerSpec::default()
        };
        Core::connect(world)
            .create_consumer(world, spec)
            .fails(ILLEGAL_STATE, "not created as a wildcard queue");
    });
}

#[test]
fn a_wildcard_queue_gets_nothing_of_a_temporary_queue() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, QueueSpec::anycast("#")).ok();
        core.create_queue(world, QueueSpec::anycast("replies.app").temporary())
            .ok();

        core.fill(world, "replies.app", [1]);
        core.fill(world, "q", [2]);
        assert_eq!(peek(world, "#"), "2");
    });
}

#[test]
fn a_queue_on_an_address_needs_the_right_to_receive_from_that() {
    each(|world| {
        world.set_users(users(&[
            ("sender", "job=create,send mine=create,receive"),
            ("reader", "orders.eu=create,receive"),
        ]));

        Core::connect_as(world, "sender")
            .create_queue(world, on("job", "mine"))
            .fails(DENIED, "receive");
        Core::connect_as(world, "reader")
            .create_queue(world, QueueSpec::anycast("orders.*"))
            .fails(DENIED, "orders.*");
    });
}

#[test]
fn an_auto_created_queue_is_refused_without_the_rights_on_its_address() {
    let spec = QueueSpec {
        auto_created: true,
        ..on("job", "mine")
    };

    for rights in ["mine=all", "mine=all job=create", "mine=all job=receive"] {
        each(|world| {
            world.set_users(users(&[("app", rights)]));

            Core::connect_as(world, "app")
                .create_queue(world, spec)
                .fails(DENIED, "job");
            assert!(!world.exists("mine"));
        });
    }
}

#[test]
fn a_queue_does_not_outlast_the_right_on_its_address() {
    each(|world| {
        world.set_users(users(&[("app", "job=all mine=all")]));
        let mut core = Core::connect_as(world, "app");
        core.create_queue(world, on("job", "mine")).ok();
        core.consume(world, "mine");

        world.set_users(users(&[("app", "mine=all other=all")]));
        assert_eq!(core.events(world), "ended");

        let spec = ConsumerSpec {
            queue: "mine",
            ..ConsumerSpec::default()
        };
        core.create_consumer(world, spec).fails(DENIED, "job");
        let command = Command::QueueMove {
            from: "mine".into(),
            to: "other".into(),
            limit: 1,
        };
        assert_eq!(run_as(world, "app", command), "forbidden");
    });
}

#[test]
fn a_named_temporary_queue_gets_messages_from_any_connection_and_ends_with_its_own() {
    each(|world| {
        let spec = QueueSpec::anycast("replies.app1").temporary();
        let mut owner = Core::connect(world);
        owner.create_queue(world, spec).ok();
        owner.consume(world, "replies.app1");

        let mut other = Core::connect(world);
        other.fill(world, "replies.app1", [1]);
        world.fill("replies.app1", [2]);
        assert_eq!(owner.events(world), "1 2");

        other
            .create_queue(world, spec)
            .fails(QUEUE_EXISTS, "exists");
        let consumer = ConsumerSpec {
            queue: "replies.app1",
            ..ConsumerSpec::default()
        };
        other
            .create_consumer(world, consumer)
            .fails(ILLEGAL_STATE, "exclusive");

        owner.cut(world);
        assert!(!world.exists("replies.app1"));
    });
}

#[test]
fn a_named_temporary_queue_is_a_reply_address_until_it_is_deleted() {
    each(|world| {
        let mut owner = Core::connect(world);
        owner
            .create_queue(world, QueueSpec::anycast("replies.app1").temporary())
            .ok();
        let request = message("requests", 1).with(property::REPLY_TO, "temp-queue://replies.app1");
        owner.send(world, &request).ok();

        let service = world.client("service");
        let requests = world[service].receiver("requests", 1);
        world.run();
        let received = world[service].links[requests].got[0].view();
        let reply_to = received.properties().reply_to.unwrap().to_owned();
        let replies = world[service].sender(&reply_to);
        world.run();
        world[service].send(replies, number(2));

        let consumer = owner.consume(world, "replies.app1");
        assert_eq!(owner.events(world), "2");
        owner.close_consumer(world, consumer).ok();
        owner.delete_queue(world, "replies.app1").ok();
        assert!(!world.exists("replies.app1"));
    });
}

#[test]
fn a_named_temporary_multicast_queue_gets_the_messages_of_its_topic() {
    each(|world| {
        let spec = QueueSpec::subscription("replies.app1", "replies.app1").temporary();
        let mut owner = Core::connect(world);
        owner.create_queue(world, spec).ok();
        owner.consume(world, "replies.app1");

        Core::connect(world).fill(world, "topic://replies.app1", [1]);
        assert_eq!(owner.events(world), "1");
    });
}

#[test]
fn a_temporary_queue_takes_no_name_on_which_its_user_lacks_rights() {
    each(|world| {
        world.set_users(users(&[("guest", "other=send"), ("app", "#=all")]));
        let mut guest = Core::connect_as(world, "guest");
        guest
            .create_queue(world, QueueSpec::anycast("orders").temporary())
            .ok();
        guest.consume(world, "orders");

        Core::connect_as(world, "app").fill(world, "orders", [1]);
        assert_eq!(guest.events(world), "");
        assert!(world.logged("cannot send to the temporary queue"));
    });
}

#[test]
fn the_default_exchange_reaches_an_address_without_a_queue_of_its_name() {
    for rule in ["job > jobs", "anycast"] {
        each(|world| {
            world.ask(match rule {
                "anycast" => put_rule("jobs", "job", "job::jobs"),
                _ => crate::forwarding::rule(rule),
            });
            world.declare("other");

            let mut rabbit = Rabbit::connect(world);
            rabbit.expect(world, "send - job a +mandatory; send - other b CC=job", "");
            rabbit.expect(world, "send - absent c +mandatory", "returned:c");

            rabbit.drain(world, "jobs", "a b");
            rabbit.drain(world, "other", "b");
            assert!(!world.exists("job"));
        });
    }
}

#[test]
fn sending_to_a_queue_needs_the_right_on_its_address() {
    each(|world| {
        Core::connect(world).create_queue(world, JOBS).ok();
        world.set_users(users(&[
            ("outsider", "jobs=all mine=all"),
            ("app", "job=send jobs=send"),
        ]));

        for address in ["jobs", "job::jobs"] {
            Core::connect_as(world, "outsider")
                .send(world, &message(address, 1))
                .fails(DENIED, "\"job\"");
            Core::connect_as(world, "app").fill(world, address, [2]);
        }
        for commands in [
            "send - jobs x",
            "exchange mine fanout; bind mine jobs -",
            "queue mine x-dead-letter-exchange= x-dead-letter-routing-key=jobs",
        ] {
            Rabbit::connect_as(world, "outsider").expect(world, commands, "403");
        }

        world.declare("mine");
        let command = Command::QueueMove {
            from: "mine".into(),
            to: "jobs".into(),
            limit: 1,
        };
        assert_eq!(run_as(world, "outsider", command), "forbidden");
        assert_eq!(world.queue("jobs").counters.ready, 2);
    });
}

#[test]
fn a_queue_that_has_only_stood_for_its_address_can_be_created() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, JOBS).ok();
        world.declare("job");

        core.create_queue(world, on("job", "job")).ok();
        core.fill(world, "job", 1..=2);
        assert_eq!([peek(world, "job"), peek(world, "jobs")], ["1", "2"]);
    });
}

#[test]
fn the_filter_of_a_queue_divides_without_rounding() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, JOBS.filter("20/8 > 2 AND kind = 'a/b'"))
            .ok();

        send_kind(world, &mut core, 1, "a/b");
        assert_eq!(peek(world, "jobs"), "1");
    });
}

#[test]
fn a_queue_has_the_settings_of_its_address_unless_a_rule_names_it() {
    const RULES: &[(&str, &str)] = &[
        ("#", "max_deliveries=1"),
        ("job.#", "max_deliveries=0"),
        ("strict", "max_deliveries=1"),
    ];

    each(|world| {
        set_rules(world, RULES);
        let mut core = Core::connect(world);
        core.create_queue(world, on("job.a", "created")).ok();
        core.create_queue(world, on("job.b", "strict")).ok();
        world.declare("older");
        world.ask(put_rule("older", "job.c", "job.c::older"));

        for (queue, kept) in [("created", "1*"), ("older", "1*"), ("strict", "")] {
            core.fill(world, queue, [1]);
            fail(world, queue, 1);
            assert_eq!(peek(world, queue), kept, "{queue}");
        }
    });
}

#[test]
fn an_anycast_queue_gets_and_keeps_the_dead_letters_for_its_address() {
    each(|world| {
        let mut core = Core::connect(world);
        core.create_queue(world, on("dead", "filtered").filter("kind='a'"))
            .ok();
        core.create_queue(world, on("dead", "letters")).ok();
        set_rules(
            world,
            &[("#", "max_deliveries=1"), ("work", "dead_letter=dead")],
        );

        core.fill(world, "work", [1]);
        fail(world, "work", 1);
        fail(world, "letters", 1);
        assert_eq!(
            [peek(world, "filtered"), peek(world, "letters")],
            ["", "1*"]
        );
    });
}
