//! Virtual hosts: separate names, rights and limits.

mod administration;
mod limits;
mod other_protocols;

use super::client::Rabbit;
use crate::forwarding::rule;
use crate::permissions::users;
use crate::schedules::ACTION;
use crate::world::{World, each};
use packhorse_broker::{Command, Reply, RoutingCommand, RoutingReply, VirtualHost};
use packhorse_model::{REROUTING_QUEUE, SCHEDULER_QUEUE};

pub(crate) fn put_host(name: &str, limit: Option<u32>) -> Command {
    let host = VirtualHost {
        name: name.into(),
        max_connections: limit,
        max_queues: limit,
        ..VirtualHost::default()
    };
    Command::Routing(RoutingCommand::HostPut(host))
}

#[test]
fn equal_names_stay_apart_with_their_dead_letters() {
    each(|world| {
        Rabbit::enter(world, "guest", "a.b", "530");

        for (host, body) in [("/", "x"), ("a", "y"), ("a.b", "z")] {
            world.ask(put_host(host, None));
            let mut c = Rabbit::enter(world, "guest", host, "");
            c.expect(
                world,
                "exchange e direct alternate-exchange=amq.fanout; queue q; bind amq.fanout q -",
                "",
            );
            c.expect(
                world,
                "queue b.q x-message-ttl=10 x-dead-letter-exchange=e",
                "",
            );
            c.expect(
                world,
                "queue lost x-message-ttl=10 x-dead-letter-exchange=none",
                "",
            );
            c.expect(world, &format!("send - b.q {body}; send - lost {body}"), "");
        }

        world.restart();
        world.pass(1_000);

        for (host, body) in [("/", "x"), ("a", "y"), ("a.b", "z")] {
            let mut c = Rabbit::enter(world, "guest", host, "");
            c.drain(world, "q", body);
            assert_eq!(c.key, "b.q");
            c.drain(world, "DLQ", body);
        }
    });
}

#[test]
fn no_wildcard_or_default_right_reaches_into_a_host() {
    each(|world| {
        world.ask(put_host("a", None));
        Rabbit::enter(world, "guest", "a", "").expect(world, "queue q; send - q x", "");

        world
            .stomp("")
            .expect(world, "SUBSCRIBE id:0 destination:/queue/>", "");

        world.set_users(users(&[
            ("ann", "vhost:a.#=all"),
            ("bob", ""),
            ("cy", "#=all"),
            ("root", "admin"),
        ]));
        for (user, host) in [("ann", "/"), ("bob", "a"), ("cy", "a")] {
            Rabbit::enter(world, user, host, "530");
        }
        for commands in [
            "get vhost:a.q",
            "send - vhost:a.q x",
            "send vhost:a.amq.fanout - x",
            "send vhost:a. q x",
        ] {
            Rabbit::connect_as(world, "bob").expect(world, commands, "403");
        }

        Rabbit::connect_as(world, "root").expect(
            world,
            "send - vhost:a.q y +mandatory",
            "returned:y",
        );
        Rabbit::enter(world, "ann", "a", "").drain(world, "q", "x");
    });
}

#[test]
fn a_host_has_limits_and_its_deletion_ends_its_connections() {
    each(|world| {
        world.ask(put_host("a", Some(1)));
        let mut c = Rabbit::enter(world, "guest", "a", "");
        Rabbit::enter(world, "guest", "a", "530");
        c.expect(world, "exchange e fanout; queue q; queue r", "406");
        Rabbit::connect(world).expect(world, "queue q; queue r", "");
        let delete = || Command::Routing(RoutingCommand::HostDelete("a".into()));
        assert!(
            matches!(world.ask(delete()), Reply::Refused(refusal) if refusal.code == "vhost-in-use")
        );
        c.expect(world, "delete q; queue r; delete r", "");
        world.ask(delete());
        c.expect(world, "", "320");
        world.ask(put_host("a", Some(1)));
        Rabbit::enter(world, "guest", "a", "").expect(world, "send e - x", "404");
    });
}

fn delete_host(name: &str) -> Command {
    Command::Routing(RoutingCommand::HostDelete(name.into()))
}

/// Gives a host a dead letter that waits for a full queue, a delayed message and a repeating
/// schedule.
fn leave_work(world: &mut World, host: &str) -> Rabbit {
    world.ask(put_host(host, None));
    let mut c = Rabbit::enter(world, "guest", host, "");
    c.expect(
        world,
        "queue q x-max-length=1 x-overflow=reject-publish; send - q full; queue jobs",
        "",
    );
    c.expect(
        world,
        "queue source x-message-ttl=1 x-dead-letter-exchange= x-dead-letter-routing-key=q",
        "",
    );
    c.expect(
        world,
        "exchange later x-delayed-message x-delayed-type=fanout; bind later jobs -",
        "",
    );
    c.expect(
        world,
        "send - source letter; send later - delayed x-delay=5000",
        "",
    );

    let schedule = "persistent:true AMQ_SCHEDULED_DELAY:6000 AMQ_SCHEDULED_PERIOD:60000 AMQ_SCHEDULED_REPEAT:3";
    let send = format!("SEND destination:vhost:{host}.jobs {schedule} receipt:1|job");
    world.stomp("").expect(world, &send, "RECEIPT 1");
    world.pass(100);
    c
}

#[test]
fn waiting_messages_end_with_their_host() {
    for crashes in [false, true] {
        each(|world| {
            leave_work(world, "b");
            leave_work(world, "a").expect(world, "delete q; delete source; delete jobs", "");

            // With a crash, the broker has no time to look for the host's messages.
            world.hold_store();
            world.command(0, delete_host("a"));
            world.command(0, put_host("a", None));
            world.turn();
            if crashes {
                world.flush();
                world.crash(1);
            }
            world.free_store();
            world.run();
            if !crashes {
                assert_eq!(
                    [REROUTING_QUEUE, SCHEDULER_QUEUE]
                        .map(|queue| world.queue(queue).counters.depth),
                    [1, 1]
                );
            }

            let mut tenant = Rabbit::enter(world, "guest", "a", "");
            tenant.expect(
                world,
                "exchange later x-delayed-message x-delayed-type=fanout; queue q; queue jobs",
                "",
            );
            tenant.expect(world, "bind later jobs -; consume q; consume jobs", "");
            let browse = format!("SUBSCRIBE id:0 destination:r; {ACTION}:BROWSE reply-to:r");
            world.stomp("").expect(world, &browse, "job");

            // New limits do not make a new host.
            world.ask(put_host("b", Some(9)));
            let mut neighbor = Rabbit::enter(world, "guest", "b", "");
            neighbor.drain(world, "q", "full");
            world.pass(10_000);

            tenant.expect(world, "", "");
            assert!(!world.exists("vhost:a.DLQ"));
            neighbor.drain(world, "q", "letter");
            neighbor.drain(world, "jobs", "delayed job");
        });
    }
}

#[test]
fn a_host_that_is_created_again_has_waiting_messages_of_its_own() {
    each(|world| {
        world.ask(put_host("a", None));
        world.ask(delete_host("a"));
        leave_work(world, "a");
        world.ask(put_host("a", Some(9)));
        world.restart();

        let mut c = Rabbit::enter(world, "guest", "a", "");
        c.drain(world, "q", "full");
        world.pass(10_000);
        c.drain(world, "q", "letter");
        c.drain(world, "jobs", "delayed job");
    });
}

#[test]
fn forwarding_rules_end_with_their_host() {
    each(|world| {
        world.ask(put_host("a", None));
        for text in [
            "vhost:a.# + copies",
            "in > vhost:a.q",
            "both + kept vhost:a.r",
        ] {
            assert!(
                !matches!(world.ask(rule(text)), Reply::Refused(_)),
                "{text}"
            );
        }
        world.ask(delete_host("a"));

        let reply = world.ask(Command::Routing(RoutingCommand::RuleList));
        let Reply::Routing(RoutingReply::Rules(rules)) = reply else {
            panic!("{reply:?}")
        };
        let routes = Vec::from_iter(
            rules
                .iter()
                .map(|rule| format!("{} {}", rule.from, rule.to.join(" "))),
        );
        assert_eq!(routes, ["queue://both queue://kept"]);
    });
}

#[test]
fn a_declaration_without_a_type_gets_the_default_of_its_host() {
    each(|world| {
        let routing = |command| Command::Routing(command);
        let host = VirtualHost {
            name: "a".into(),
            default_queue_type: Some("quorum".into()),
            ..VirtualHost::default()
        };
        world.ask(routing(RoutingCommand::HostPut(host.clone())));
        world.restart();

        let listed = world.ask(routing(RoutingCommand::HostList));
        let Reply::Routing(RoutingReply::Hosts(hosts)) = listed else {
            panic!("{listed:?}")
        };
        assert_eq!(hosts[1], host);

        let declaration = packhorse_broker::QueueDeclaration {
            durable: true,
            ..packhorse_broker::QueueDeclaration::default()
        };
        world.ask(routing(RoutingCommand::QueueDeclare(
            "vhost:a.http".into(),
            declaration,
        )));

        let mut c = Rabbit::enter(world, "guest", "a", "");
        c.expect(world, "queue q; queue q x-queue-type=quorum; queue q", "");
        c.expect(
            world,
            "queue classic x-queue-type=classic; queue brief +auto-delete",
            "",
        );
        c.expect(world, "queue classic", "406");
        c.expect(world, "queue q x-queue-type=classic", "406");

        let survivors = [("q", "x"), ("http", "x"), ("classic", ""), ("brief", "")];
        for (queue, _) in survivors {
            c.expect(world, &format!("send - {queue} x mode=1"), "");
        }
        world.restart();

        let mut c = Rabbit::enter(world, "guest", "a", "");
        for (queue, bodies) in survivors {
            c.drain(world, queue, bodies);
        }
    });
}
