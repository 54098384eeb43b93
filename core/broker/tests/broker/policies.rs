//! Policies: settings by pattern that are stored in the catalog, and change at run time.

mod budget;
mod changes;
mod precedence;
mod rights;
mod targets;

use crate::amqp091::client::Rabbit;
use crate::amqp091::virtual_hosts::put_host;
use crate::world::{World, each};
use packhorse_broker::{
    Argument, Command, PolicyCommand, PolicyDefinition, PolicyId, PolicyReply, Reply,
    RoutingCommand, RoutingReply, SettingsCommand, SettingsReport,
};

const TO_DLX: &str = "dead-letter-exchange=dlx";
const DLX: &str = "exchange dlx fanout; queue dead; bind dlx dead -";

fn command(command: PolicyCommand) -> Command {
    Command::Routing(RoutingCommand::Policies(command))
}

/// Reads `NAME PATTERN KEY=VALUE...`. A pattern that begins with `~` is a regular expression.
/// `vhost`, `operator`, `apply_to` and `priority` are fields of the policy itself.
fn parse(text: &str) -> PolicyDefinition {
    let mut words = text.split_whitespace();
    let id = PolicyId::new("/", words.next().unwrap(), false);
    let pattern = words.next().unwrap_or("#");
    let mut policy = match pattern.strip_prefix('~') {
        Some(regex) => PolicyDefinition::new(id, regex, true),
        None => PolicyDefinition::new(id, pattern, false),
    };

    for word in words {
        match word.split_once('=').unwrap() {
            ("vhost", name) => policy.id.vhost = name.into(),
            ("operator", _) => policy.id.is_operator = true,
            ("apply_to", kind) => policy.apply_to = kind.into(),
            ("priority", number) => policy.priority = number.parse().unwrap(),
            (key, value) if key.contains('-') || PolicyDefinition::is_argument(key) => {
                policy
                    .arguments
                    .insert(key.into(), Argument::Text(value.into()));
            }
            (setting, value) => policy.settings.set(setting, value).unwrap(),
        }
    }
    policy
}

pub(crate) fn put(text: &str) -> Command {
    command(PolicyCommand::Put(Box::new(parse(text))))
}

pub(crate) fn deletion(text: &str) -> Command {
    command(PolicyCommand::Delete(parse(text).id))
}

#[track_caller]
fn ask(world: &mut World, command: Command) -> PolicyReply {
    match world.ask(command) {
        Reply::Routing(RoutingReply::Policies(reply)) => reply,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn set(world: &mut World, text: &str) {
    ask(world, put(text));
}

pub(crate) fn names(world: &mut World) -> Vec<String> {
    let PolicyReply::List(all) = ask(world, command(PolicyCommand::List(None))) else {
        panic!("no list");
    };
    all.into_iter().map(|policy| policy.id.name).collect()
}

fn show(world: &mut World, name: &str) -> SettingsReport {
    let name = name.into();
    match world.ask(Command::Settings(SettingsCommand::Show { name })) {
        Reply::Settings(report) => *report,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn length_limit(world: &mut World, queue: &str) -> Option<u64> {
    world.queue(queue).settings.limits.max_messages
}

/// Sends a message to a queue and rejects it, on a new channel.
fn reject(world: &mut World, client: &mut Rabbit, queue: &str, body: &str) {
    let commands = format!("close; open; send - {queue} {body}; get {queue}");
    client.expect(world, &commands, body);
    client.expect(world, "reject 1", "");
}

#[test]
fn a_dead_letter_exchange_applies_to_existing_and_later_queues_and_survives_a_crash() {
    for pattern in ["~.*", r"~^(?!amq\.).*", "#"] {
        each(|world| {
            let mut c = Rabbit::connect(world);
            c.expect(world, &format!("{DLX}; queue old"), "");
            set(world, &format!("dlx {pattern} {TO_DLX}"));
            c.expect(world, "queue new; queue quorum x-queue-type=quorum", "");

            for seed in 0..2 {
                let mut c = Rabbit::connect(world);
                for queue in ["old", "new", "quorum"] {
                    reject(world, &mut c, queue, queue);
                }
                c.drain(world, "dead", "old new quorum");
                world.crash(seed);
            }

            // A declaration need not repeat what the policy says.
            ask(world, deletion("dlx"));
            let mut c = Rabbit::connect(world);
            c.expect(world, "queue old", "");
            reject(world, &mut c, "old", "x");
            c.drain(world, "dead", "");
        });
    }
}

#[test]
fn rabbitmqs_keys_apply_to_the_queues_of_other_protocols() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, DLX, "");
        set(
            world,
            &format!("p jms {TO_DLX} max-length=2 message-ttl=500"),
        );

        let sender = world.stomp("");
        for body in ["a", "b", "c"] {
            sender.expect(world, &format!("SEND destination:jms|{body}"), "");
            world.pass(100);
        }
        c.drain(world, "dead", "a");

        world.pass(1_000);
        assert_eq!(world.counts("dead").0, 2);
    });
}

#[test]
fn address_settings_apply_to_topics_but_rabbitmqs_keys_do_not() {
    each(|world| {
        set(world, "low # retroactive_messages=3");
        set(world, "high # priority=1 max-length=1");
        world.fill("topic://t", [1]);

        let report = show(world, "topic://t");
        assert_eq!(report.applied.policy.as_deref(), Some("low"));
        assert_eq!(report.policy.retroactive_messages, 3);
    });
}

#[test]
fn an_alternate_exchange_applies_unless_the_exchange_has_its_own() {
    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, &format!("{DLX}; exchange old direct"), "");
        set(world, "ae ~.* apply_to=exchanges alternate-exchange=dlx");
        c.expect(
            world,
            "exchange new topic; queue own; bind amq.fanout own -",
            "",
        );
        c.expect(
            world,
            "exchange mine direct alternate-exchange=amq.fanout",
            "",
        );
        world.restart();

        let mut c = Rabbit::connect(world);
        let sends = "send old k a; send new k b; send amq.direct k c; send mine k d";
        c.expect(world, sends, "");
        c.drain(world, "dead", "a b c");
        c.drain(world, "own", "d");

        ask(world, deletion("ae"));
        c.expect(world, "send old k e +mandatory", "returned:e");
    });
}

#[test]
fn expires_deletes_unused_queues_but_no_dead_letter_queue() {
    each(|world| {
        Rabbit::connect(world).expect(world, "queue declared; queue spared", "");
        world.fill("plain", [1]);
        world.fill("DLQ", [2]);
        set(world, "all # expires=5000");
        world.pass(4_000);
        set(world, "exemption spared priority=1");

        world.pass(4_000);
        let exist = ["declared", "plain", "spared", "DLQ"].map(|name| world.exists(name));
        assert_eq!(exist, [false, false, true, true]);
    });
}

#[test]
fn a_temporary_queue_has_the_operator_policy_of_its_virtual_host() {
    use crate::temporary::{QUEUE, create};

    for (policy_host, expected) in [("a", 2), ("b", 20), ("/", 20)] {
        each(|world| {
            for host in ["a", "b"] {
                world.ask(put_host(host, None));
            }
            set(
                world,
                &format!("o ~.* vhost={policy_host} operator=true max-length=2"),
            );

            let tenant = world.client_for_host("guest", Some("vhost:a"));
            world[tenant].begin();
            let (link, name) = create(world, tenant, QUEUE);
            for number in 0..20 {
                world[tenant].send(link, crate::world::number(number));
            }
            world.run();
            assert_eq!(world.queue(&name).counters.depth, expected, "{policy_host}");
        });
    }
}

#[test]
fn a_policy_stays_in_its_virtual_host_and_ends_with_it() {
    each(|world| {
        assert_eq!(world.refused(put("p # vhost=a")), "vhost-not-found");
        world.ask(put_host("a", None));
        set(world, "p ~.* max-length=1");
        set(world, "p ~^q$ vhost=a max-length=2");
        set(world, "o # vhost=a operator=true max-length=3");

        let limits = |world: &mut World| {
            ["q", "vhost:a.q", "vhost:a.r"]
                .map(|name| show(world, name).policy.queue.limits.max_messages)
        };
        assert_eq!(limits(world), [Some(1), Some(2), Some(3)]);

        let delete_host = RoutingCommand::HostDelete("a".into());
        world.ask(Command::Routing(delete_host));
        world.ask(put_host("a", None));
        assert_eq!(limits(world), [Some(1), None, None]);
        world.restart();
        assert_eq!(names(world), ["p"]);
    });
}

#[test]
fn an_invalid_policy_is_refused_by_name() {
    for (policy, named) in [
        ("p ~(", "("),
        ("p orders*", "orders*"),
        ("p vhost:a.#", "vhost:a.#"),
        ("p # apply_to=things", "things"),
        ("p # ha-mode=all", "ha-mode"),
        ("p # max-length=-1", "max-length must be an integer from 0"),
        ("p # overflow=block", "overflow"),
        ("p # max-length=1 max_messages=2", "set the same thing"),
        ("p # operator=true dead-letter-exchange=e", "operator"),
        ("p # dead-letter-exchange=vhost:a.e", "vhost:a.e"),
        ("p # dead_letter=vhost:a.q", "vhost:a.q"),
        ("p # dead_letter={queue}", "{queue}"),
        ("p # expiry=amq.packhorse.delayed", "amq.packhorse.delayed"),
        ("p # apply_to=topics expires=5", "expires"),
        ("p # apply_to=exchanges ttl_ms=5", "ttl_ms"),
    ] {
        let why = parse(policy).normalized().unwrap_err();
        assert!(why.contains(named), "{policy}: {why}");
    }

    each(|world| {
        assert_eq!(world.refused(put("p ~(")), "invalid-policy");
        assert_eq!(world.refused(deletion("p")), "policy-not-found");
    });
}

#[test]
fn correcting_a_policy_releases_the_letters_that_wait_for_a_route() {
    const POLICY: &str = "p q dead-letter-strategy=at-least-once overflow=reject-publish";

    each(|world| {
        let mut c = Rabbit::connect(world);
        c.expect(world, &format!("{DLX}; queue q x-queue-type=quorum"), "");
        set(world, &format!("{POLICY} dead-letter-exchange=typo"));
        reject(world, &mut c, "q", "a");
        world.pass(2_000);
        assert_eq!(world.counts("dead").0, 0);

        set(world, &format!("{POLICY} {TO_DLX}"));
        world.pass(3_000);
        assert_eq!(world.counts("dead").0, 1);
    });
}
