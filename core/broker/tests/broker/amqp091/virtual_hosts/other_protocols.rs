//! Virtual hosts over AMQP 1.0 and STOMP.

use super::put_host;
use crate::amqp091::client::Rabbit;
use crate::any_node::xa::clusters;
use crate::permissions::users;
use crate::relay::{relay, send, to};
use crate::world::{C, Msg, World, each};
use packhorse_amqp10::{codec, message};
use packhorse_broker::{Command, RoutingCommand, Security};

/// Creates the hosts `a` and `b/c.d`. `ann` has all rights in the first, and `bob` only in `/`.
fn set_up(world: &mut World) {
    world.ask(put_host("a", None));
    world.ask(put_host("b/c.d", None));
    world.set_users(users(&[
        ("root", "admin"),
        ("ann", "vhost:a.#=all"),
        ("bob", "#=all"),
    ]));
}

fn enter(world: &mut World, user: &str, hostname: &str) -> C {
    let client = world.client_for_host(user, Some(hostname));
    assert_eq!(world[client].closed, None);

    world[client].begin();
    world.run();
    client
}

/// Returns the condition with which the broker refuses or closes a connection.
fn refusal(world: &mut World, user: &str, hostname: &str) -> String {
    let client = world.client_for_host(user, Some(hostname));
    world[client].closed.clone().unwrap_or_default()
}

fn as_user(user: &str, host: &str) -> String {
    format!("login:{user} passcode:secret host:{host}")
}

#[track_caller]
fn expect_stomp_refusal(world: &mut World, user: &str, host: &str, text: &str) {
    let socket = world.stomp_socket(true, Security::default());
    socket.expect_error(world, &format!("CONNECT {}", as_user(user, host)), text);
}

#[test]
fn three_protocols_share_the_queues_and_exchanges_of_each_host() {
    each(|world| {
        set_up(world);
        for (user, host) in [("ann", "a"), ("root", "b/c.d"), ("bob", "/")] {
            let mut rabbit = Rabbit::enter(world, user, host, "");
            rabbit.expect(world, "queue q; exchange e direct; bind e q 5%/k", "");

            let client = enter(world, user, &format!("vhost:{host}"));
            let anonymous = relay(world, client);
            let stomp = world.stomp(&as_user(user, host));
            for address in ["q", "/queues/q", "/exchanges/e/5%25%2Fk", "/exchanges//q"] {
                let sender = world[client].sender(address);
                world.run();
                assert_eq!(send(world, client, sender, Msg::new(1)), "accepted");
                assert_eq!(send(world, client, anonymous, to(address, 2)), "accepted");
                let frame = format!("SEND destination:{address} receipt:r");
                stomp.expect(world, &frame, "RECEIPT r");
            }
            rabbit.expect(world, "count q; purge q; send - q x y", "12/0");

            let receiver = world[client].receiver("q", 1);
            world.run();
            assert_eq!(world[client].accept_all(receiver), 1);
            let received = stomp.expect(world, "SUBSCRIBE id:0 destination:/queue/q", "y");
            assert_eq!(received[0].get("destination"), "/queue/q");
        }
    });
}

#[test]
fn a_message_that_would_miss_its_queues_is_refused() {
    each(|world| {
        set_up(world);
        let client = enter(world, "ann", "vhost:a");
        let anonymous = relay(world, client);
        for (address, outcome) in [
            ("/queues/q", "rejected amqp:not-found"),
            ("/amq/queue/q", "rejected amqp:not-found"),
            ("/queue", "rejected amqp:not-implemented"),
        ] {
            assert_eq!(send(world, client, anonymous, to(address, 1)), outcome);
        }
        world[client].sender("/queues/q");
        world.run();
        assert!(!world.exists("vhost:a.q"));

        let mut annotations = Vec::new();
        message::write_annotations(&mut annotations, |map| {
            codec::put_symbol(map.next(), "x-cc");
            codec::ValueWriter::list(map.next(), |keys| codec::put_string(keys.next(), "k"));
        });
        let sender = world[client].sender("other");
        world.run();
        let copied = Msg::new(1).sections(&annotations);
        assert_eq!(
            send(world, client, sender, copied),
            "rejected amqp:not-implemented"
        );
    });
}

#[test]
fn no_address_leaves_the_host() {
    each(|world| {
        world.declare("secret");
        let mut squatter = Rabbit::connect(world);
        let captors = ["queue://vhost:a.new", "/exchanges/vhost:a.amq.fanout/k"];
        for name in captors {
            squatter.expect(world, &format!("queue {name}"), "");
        }
        world.ask(put_host("b", None));
        world.declare("vhost:b.secret");
        set_up(world);

        // An administrator has the right to every name, so only the host confines these.
        let client = enter(world, "root", "vhost:a");
        let anonymous = relay(world, client);
        let stomp = world.stomp(&as_user("root", "a"));
        for address in [
            "secret",
            "new",
            "other",
            "queue://other::secret",
            "queue://secret",
            "vhost:b.secret",
            "secret::secret",
            "/exchanges//secret",
            "/exchanges/vhost:b./secret",
            "/exchanges/amq.fanout/k",
        ] {
            send(world, client, anonymous, to(address, 1));
            stomp.exchange(world, &format!("SEND destination:{address}"));
        }
        stomp.expect(world, "SEND destination:/queue/secret,/queue/other", "");

        let mut outside = Rabbit::connect_as(world, "root");
        for name in captors.into_iter().chain(["secret"]) {
            outside.expect(world, &format!("count {name}"), "0/0");
        }
        Rabbit::enter(world, "root", "b", "").expect(world, "count secret", "0/0");
        Rabbit::enter(world, "root", "a", "").expect(world, "count other", "3/0");
    });
}

#[test]
fn a_stomp_client_has_the_hosts_topic_exchange_wildcards_and_temporary_queues() {
    each(|world| {
        set_up(world);
        let outsider = world.stomp(&as_user("bob", "localhost"));
        outsider.expect(world, "SUBSCRIBE id:0 destination:/topic/news.*", "");
        outsider.expect(world, "SEND destination:/queue/jobs.0|other", "");

        let stomp = world.stomp(&as_user("ann", "a"));
        let unheard = "SEND destination:/topic/news.eu receipt:r";
        stomp.expect(world, unheard, "RECEIPT r");
        stomp.expect(world, "SUBSCRIBE id:0 destination:/topic/news.*", "");
        let mut rabbit = Rabbit::enter(world, "ann", "a", "");
        rabbit.expect(world, "queue q; bind amq.topic q news.eu", "");
        let received = stomp.expect(world, "SEND destination:/topic/news.eu|x", "x");
        assert_eq!(received[0].get("destination"), "/topic/news.eu");
        rabbit.drain(world, "q", "x");

        stomp.expect(world, "SUBSCRIBE id:1 destination:/queue/jobs.>", "");
        let received = stomp.expect(world, "SEND destination:/queue/jobs.1|y", "y");
        assert_eq!(received[0].get("destination"), "/queue/jobs.1");

        stomp.expect(world, "SUBSCRIBE id:2 destination:/temp-queue/r", "");
        stomp.expect(world, "SEND destination:q reply-to:/temp-queue/r|ask", "");
        rabbit.drain(world, "q", "ask");
        let reply = format!("send - {} answer", rabbit.reply_to);
        rabbit.expect(world, &reply, "");
        stomp.expect(world, "", "answer");

        stomp.expect_refusal(world, "SEND destination:topic://news.eu", "has none");
        stomp.expect_refusal(
            world,
            "SEND destination:ActiveMQ.Statistics.Broker",
            "not supported",
        );
        outsider.expect(world, "", "");
    });
}

#[test]
fn entering_needs_the_host_and_a_right_in_it() {
    each(|world| {
        set_up(world);
        assert!(refusal(world, "bob", "vhost:a").starts_with("amqp:unauthorized-access"));
        assert!(refusal(world, "root", "vhost:absent").starts_with("amqp:not-found"));
        expect_stomp_refusal(world, "bob", "a", "access to vhost 'a' refused");
        expect_stomp_refusal(world, "root", "vhost:absent", "vhost absent not found");
    });
}

#[test]
fn the_name_of_a_machine_means_the_default_host() {
    each(|world| {
        set_up(world);
        for hostname in ["broker.example", "a", "vhost:/"] {
            let client = enter(world, "bob", hostname);
            let anonymous = relay(world, client);
            assert_eq!(send(world, client, anonymous, to("q", 1)), "accepted");
        }
        let stomp = world.stomp(&as_user("bob", "broker.example"));
        stomp.expect(world, "SEND destination:q", "");

        Rabbit::connect_as(world, "bob").expect(world, "count q", "4/0");
    });
}

#[test]
fn equal_client_ids_in_two_hosts_do_not_meet() {
    each(|world| {
        set_up(world);
        world.stomp(&format!("client-id:id {}", as_user("root", "a")));
        world.stomp(&format!("client-id:id {}", as_user("root", "/")));

        // Both clients have the same container id, and give their links the same name.
        let links = ["vhost:a", "vhost:/"].map(|hostname| {
            let client = enter(world, "root", hostname);
            let sender = world[client].sender("q");
            world.run();
            (client, sender)
        });
        for (client, sender) in links {
            assert_eq!(send(world, client, sender, Msg::new(1)), "accepted");
        }
    });
}

#[test]
fn connections_count_towards_the_limit_and_end_with_their_host() {
    each(|world| {
        world.ask(put_host("a", Some(2)));
        let first = enter(world, "guest", "vhost:a");
        let second = world.stomp("host:a");
        assert!(refusal(world, "guest", "vhost:a").starts_with("amqp:resource-limit-exceeded"));
        expect_stomp_refusal(world, "guest", "a", "connection limit");

        world.kill(first);
        second.hang_up(world, "");
        let client = enter(world, "guest", "vhost:a");
        let stomp = world.stomp("host:a");

        let deletion = RoutingCommand::HostDelete("a".into());
        world.ask(Command::Routing(deletion));
        stomp.expect_error(world, "", "vhost 'a' is deleted");
        assert!(world[client].closed.is_some());
    });
}

fn delivery_limit(world: &mut World, queue: &str) -> u32 {
    world
        .queue(&format!("vhost:a.{queue}"))
        .settings
        .delivery_limit
}

#[test]
fn the_first_use_of_a_queue_declares_it() {
    each(|world| {
        world.ask(put_host("a", None));
        let client = enter(world, "guest", "vhost:a");
        world[client].sender("/queue/sent");
        world[client].receiver("received", 1);
        let anonymous = relay(world, client);
        assert_eq!(send(world, client, anonymous, to("relayed", 1)), "accepted");
        let composite = "SEND destination:/queue/one,/queue/two receipt:r";
        world.stomp("host:a").expect(world, composite, "RECEIPT r");
        let full_name = "SEND destination:/queue/vhost:a.outside receipt:r";
        world.stomp("").expect(world, full_name, "RECEIPT r");
        world.crash(1);

        for queue in ["sent", "received", "relayed", "one", "two"] {
            assert_eq!(delivery_limit(world, queue), 0, "{queue}");
        }
        assert_eq!(delivery_limit(world, "outside"), 10);
    });
}

#[test]
fn the_first_use_on_two_nodes_declares_one_queue() {
    clusters(2, |mesh| {
        mesh[0].command(0, put_host("a", None));
        mesh.pass(1_000);
        let clients = [0, 1].map(|node| mesh[node].stomp("host:a"));
        for (node, client) in clients.iter().enumerate() {
            client.write(&mut mesh[node], "SEND destination:q receipt:r");
        }
        mesh.pass(1_000);

        for (node, client) in clients.iter().enumerate() {
            client.expect(&mut mesh[node], "", "RECEIPT r");
            assert_eq!(delivery_limit(&mut mesh[node], "q"), 0);
        }
    });
}

#[test]
fn a_repeated_address_is_refused_once_its_queue_is_deleted() {
    each(|world| {
        world.ask(put_host("a", None));
        let mut rabbit = Rabbit::enter(world, "guest", "a", "");
        rabbit.expect(world, "queue q", "");
        let client = enter(world, "guest", "vhost:a");
        let anonymous = relay(world, client);
        assert_eq!(
            send(world, client, anonymous, to("/queues/q", 1)),
            "accepted"
        );

        rabbit.expect(world, "delete q", "");
        for number in [2, 3] {
            let outcome = send(world, client, anonymous, to("/queues/q", number));
            assert_eq!(outcome, "rejected amqp:not-found");
        }
    });
}

#[test]
fn stomp_headers_are_the_properties_of_amqp091() {
    each(|world| {
        set_up(world);
        let stomp = world.stomp(&as_user("ann", "a"));
        let headers = "timestamp:1700000000 content-encoding:gzip app-id:shop user-id:ann amqp-message-id:m priority:3";
        let frame = format!("SEND destination:/queue/q {headers}|x");
        stomp.expect(world, &frame, "");

        let mut rabbit = Rabbit::enter(world, "ann", "a", "");
        rabbit.drain(world, "q", "x");
        let properties =
            packhorse_amqp091::Properties::decode(&mut &rabbit.properties[..]).unwrap();
        assert_eq!(properties.timestamp, Some(1_700_000_000));
        assert_eq!(properties.content_encoding.unwrap(), b"gzip");
        assert_eq!(properties.app_id.unwrap(), b"shop");
        assert_eq!(properties.priority, Some(3));
        assert_eq!(properties.headers, None);

        stomp.expect(world, "SUBSCRIBE id:0 destination:/queue/q", "");
        let received = stomp.expect(world, &frame, "x");
        for header in headers.split(' ').chain(["redelivered:false"]) {
            let (name, value) = header.split_once(':').unwrap();
            assert_eq!(received[0].get(name), value);
        }

        stomp.expect_refusal(world, "SEND destination:/queue/q user-id:bob", "user-id");
    });
}

#[test]
fn commas_and_wildcards_can_be_part_of_a_stomp_name() {
    each(|world| {
        set_up(world);
        let mut rabbit = Rabbit::enter(world, "ann", "a", "");
        rabbit.expect(world, "queue x.*; queue x.1; send - x.1 other", "");

        let stomp = world.stomp(&as_user("ann", "a"));
        for to in [
            "/queue/a,b",
            "/amq/queue/a,b",
            "/topic/a,b",
            "/queue/x.*",
            "/amq/queue/x.*",
        ] {
            stomp.expect(world, &format!("SUBSCRIBE id:0 destination:{to}"), "");
            stomp.expect(world, &format!("SEND destination:{to}|x"), "x");
            stomp.expect(world, "UNSUBSCRIBE id:0", "");
        }
        assert!(!world.exists("vhost:a.b"));
    });
}

#[test]
fn an_amqp10_consumer_gets_the_deaths_as_annotations() {
    each(|world| {
        set_up(world);
        let mut rabbit = Rabbit::enter(world, "ann", "a", "");
        rabbit.expect(world, "queue q x-dead-letter-exchange=; send - q x", "");
        let client = enter(world, "ann", "vhost:a");
        let receiver = world[client].receiver("/queues/q", 3);
        world.run();
        for at in 0..2 {
            world[client].reject(receiver, at, "failed", "");
            world.run();
        }

        let letter = &world[client].links[receiver].got[2];
        assert_eq!(letter.annotation("x-first-death-queue").unwrap(), "q");
        let deaths = letter.view().message_annotation("x-opt-deaths").unwrap();
        let Some(codec::Data::Map(death)) = deaths.as_array().unwrap().iter().next() else {
            panic!("{deaths:?}")
        };
        assert_eq!(death.get("count").unwrap().as_u64(), Some(2));
        assert_eq!(death.get("reason").unwrap().as_symbol(), Some("rejected"));

        // A message that a bridge has pulled from RabbitMQ has only the annotation.
        let mut pulled = Vec::new();
        message::write_annotations(&mut pulled, |map| {
            codec::put_symbol(map.next(), "x-opt-deaths");
            codec::put_value(map.next(), &deaths);
        });
        codec::put_descriptor(&mut pulled, message::Section::Data.code().into());
        codec::put_binary(&mut pulled, b"x");
        let sender = world[client].sender("pulled");
        world.run();
        world[client].send(sender, pulled);
        world.run();

        rabbit.drain(world, "pulled", "x");
        let history = packhorse_amqp091::Table(&rabbit.headers).get("x-death");
        let Some(packhorse_amqp091::Value::Table(death)) = history.unwrap().items().next() else {
            panic!("{history:?}")
        };
        assert_eq!(death.get("count").unwrap().as_integer(), Some(2));
    });
}

#[test]
fn undeliverable_here_rejects_in_a_host_or_with_the_setting() {
    for (host, setting, dead) in [("a", false, "1/0"), ("/", true, "1/0"), ("/", false, "0/0")] {
        each(|world| {
            let options = packhorse_broker::Options {
                amqp_rabbitmq_outcomes: setting,
                ..packhorse_broker::Options::default()
            };
            world.set_options(&options);
            set_up(world);
            let mut rabbit = Rabbit::enter(world, "root", host, "");
            let route = "x-dead-letter-exchange= x-dead-letter-routing-key=dead";
            rabbit.expect(
                world,
                &format!("queue dead; queue q {route}; send - q x"),
                "",
            );

            let client = enter(world, "root", &format!("vhost:{host}"));
            let receiver = world[client].receiver("/queues/q", 1);
            world.run();
            world[client].modify(receiver, 0, true, true, &[]);
            world.run();
            rabbit.expect(world, "count dead", dead);
        });
    }
}

#[test]
fn an_applications_annotations_are_headers_in_amqp091() {
    each(|world| {
        set_up(world);
        let mut annotations = Vec::new();
        message::write_annotations(&mut annotations, |map| {
            for name in ["x-tenant", "x-opt-jms-type", "x-basic-type"] {
                codec::put_symbol(map.next(), name);
                codec::put_string(map.next(), "t");
            }
        });
        let client = enter(world, "ann", "vhost:a");
        let sender = world[client].sender("q");
        world.run();
        codec::put_descriptor(&mut annotations, message::Section::Data.code().into());
        codec::put_binary(&mut annotations, b"x");
        world[client].send(sender, annotations);
        world.run();

        let mut rabbit = Rabbit::enter(world, "ann", "a", "");
        rabbit.drain(world, "q", "x");
        let properties =
            packhorse_amqp091::Properties::decode(&mut &rabbit.properties[..]).unwrap();
        assert_eq!(properties.message_type.unwrap(), b"t");
        assert_eq!(
            rabbit.headers,
            packhorse_amqp091::Table::encode([("x-tenant", "t".into())])
        );
    });
}
