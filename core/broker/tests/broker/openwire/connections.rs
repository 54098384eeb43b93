//! Negotiation, logins, permissions, bad input and operators.

use super::client::*;
use crate::permissions::users;
use crate::world::{World, each, each_with, in_one};
use packhorse_broker::{
    self as broker, ClientCommand, ClientFilter, ClientKind, ClientReport, Reply,
};
use packhorse_openwire::*;

fn as_user<'a>(connection: &'a str, user: &'a str, password: &'a str) -> ConnectionInfo<'a> {
    ConnectionInfo {
        user_name: Some(user.into()),
        password: Some(Secret(password.into())),
        ..login(connection)
    }
}

#[test]
fn versions_from_10_get_a_broker_id_that_survives_a_restart() {
    each(|world| {
        let ids = [10, 11, 12, 13].map(|version| {
            world.restart();
            let mut jms = Jms::dial(
                world,
                "c",
                WireFormatInfo {
                    version,
                    ..WireFormatInfo::default()
                },
            );
            jms.ok(world, login("c"));
            let Command::BrokerInfo(info) = Frame::decode(&jms.frames[1]).unwrap().command else {
                panic!("no BrokerInfo")
            };
            info.broker_id.unwrap().value.to_string()
        });
        assert!(ids.iter().all(|id| *id == ids[0]));

        let mut old = Jms::dial(
            world,
            "old",
            WireFormatInfo {
                version: 9,
                ..WireFormatInfo::default()
            },
        );
        assert!(old.is_closed(world) && old.error.contains("at least 10, got 9"));
    });
}

#[test]
fn heartbeats_follow_the_lower_inactivity_duration() {
    each(|world| {
        let format = WireFormatInfo {
            version: 12,
            max_inactivity_duration: 3000,
            ..WireFormatInfo::default()
        };
        let mut jms = Jms::dial(world, "c", format);
        let mut unmonitored = Jms::negotiated(world, "d");
        for _ in 0..10 {
            jms.tell(world, Command::KeepAliveInfo);
            world.run();
            world.pass(1000);
            assert_eq!(jms.events(world), "heartbeat");
        }
        world.pass(2000);
        assert!(jms.is_closed(world));
        world.pass(600_000);
        unmonitored.ok(world, login("d"));
    });
}

/// Covers ARTEMIS-1000.
#[test]
fn every_request_is_answered() {
    each(|world| {
        let format = WireFormatInfo {
            version: 12,
            provider_version: Some("6.0.1".into()),
            ..WireFormatInfo::default()
        };
        let mut jms = Jms::dial(world, "c", format);
        assert_eq!(jms.call(world, message("q", 1)), DENIED);

        jms.ok(world, login("c"));
        jms.ok(world, ConnectionControl::default());
        jms.ok(world, Response::default());
        jms.ok(world, ack(AckKind::Standard, 1, 1));
        jms.ok(world, close_consumer(-1));

        assert_eq!(
            jms.call(world, ProducerAck::default()),
            "jakarta.jms.JMSException"
        );

        let selective = ConsumerInfo {
            selector: Some("a =".into()),
            ..consume("q", 1)
        };
        assert_eq!(
            jms.call(world, selective),
            "jakarta.jms.InvalidSelectorException"
        );
        assert!(!world.exists("q"));
    });
}

#[test]
fn a_client_id_has_one_connection_and_a_socket_can_log_in_again() {
    each(|world| {
        let mut first = Jms::connect(world, "a");
        let mut second = Jms::negotiated(world, "b");
        let rival = ConnectionInfo {
            client_id: Some("a".into()),
            ..login("b")
        };
        let id = second.request(world, rival);
        world.run();
        world.pass(500);
        assert_eq!(
            second.result(world, id),
            "javax.jms.InvalidClientIDException"
        );
        first.close(world);
        second.ok(world, rival);
        first.ok(world, login("other"));
        first.fill(world, "q", [1]);
    });
}

#[test]
fn a_wrong_password_runs_no_command_and_another_user_fences_nobody() {
    each(|world| {
        world.set_users(users(&[("ann", ""), ("bob", "")]));
        let mut ann = Jms::connect_with(world, "c", as_user("c", "ann", "secret"));
        for (user, password) in [("ann", "wrong"), ("bob", "secret")] {
            let mut jms = Jms::negotiated(world, "c");
            jms.tell(
                world,
                ConnectionInfo {
                    failover_reconnect: true,
                    ..as_user("c", user, password)
                },
            );
            let send = jms.request(world, message("q", 1));
            world.run();
            world.pass(1500);
            assert_eq!(jms.result(world, send), DENIED);
            assert!(jms.is_closed(world) && !ann.is_closed(world) && !world.exists("q"));
        }
        world.set_users(users(&[("bob", "")]));
        assert!(ann.is_closed(world));
    });
}

/// Covers ARTEMIS-4963 and ARTEMIS-3827.
#[test]
fn producers_and_their_sends_need_permission() {
    each(|world| {
        world.declare("secret");
        world.set_users(users(&[("ann", "a.#=send,receive,create")]));
        let mut jms = Jms::connect_with(world, "c", as_user("c", "ann", "secret"));

        for to in ["secret", "a.1,secret"] {
            let info = ProducerInfo {
                producer_id: producer(2),
                destination: Some(destination(to)),
                ..ProducerInfo::default()
            };
            assert_eq!(jms.call(world, info), DENIED);
            assert_eq!(jms.call(world, message(to, 1)), DENIED);
            assert_eq!(jms.call(world, consume(to, 1)), DENIED);
        }
        assert_eq!(jms.call(world, consume(">", 1)), DENIED);

        jms.tell(world, message("secret", 1));
        assert_eq!(
            jms.events(world),
            DENIED,
            "failed requests do not suppress the report of an asynchronous send"
        );

        jms.fill(world, "a.1", [2]);
        jms.fill(world, "a.2", [3]);
        assert_eq!(
            ["a.1", "a.2", "secret"].map(|queue| world.counts(queue).0),
            [1, 1, 0]
        );

        let delete = DestinationInfo {
            destination: destination("a.1"),
            operation: DestinationOperation::Remove,
            ..DestinationInfo::default()
        };
        assert_eq!(jms.call(world, delete), DENIED);

        jms.ok(world, consume("a.1", 1));
        world.set_users(users(&[("ann", "b.#=send")]));
        assert_eq!(jms.events(world), format!("2 closed {DENIED}"));
        assert_eq!(jms.call(world, message("a.1", 4)), DENIED);
    });
}

#[test]
fn another_users_id_is_refused_except_that_a_network_connector_forwards_it_unverified() {
    each(|world| {
        world.set_users(users(&[("ann", "#=send,receive,create")]));
        let mut properties = Vec::new();
        MapWriter::new(&mut properties).put("JMSXUserID", Primitive::String("eve".into()));
        let in_field = Message {
            user_id: Some("bob".into()),
            ..message("q", 1)
        };
        let in_property = Message {
            marshalled_properties: Some(&properties),
            ..message("q", 2)
        };

        let mut jms = Jms::connect_with(world, "c", as_user("c", "ann", "secret"));
        let mut bridge = Jms::negotiated(world, "bridge");
        bridge.tell(
            world,
            BrokerInfo {
                network_connection: true,
                ..BrokerInfo::default()
            },
        );
        bridge.ok(world, as_user("bridge", "ann", "secret"));

        for message in [in_field, in_property] {
            assert_eq!(jms.call(world, message), DENIED);
            bridge.ok(world, message);
        }

        jms.ok(world, consume("q", 9));
        assert_eq!(jms.events(world), "1 2");
        for (message, user) in jms.messages().into_iter().zip(["bob", "eve"]) {
            assert_eq!(message.user_id, None);
            let properties: Vec<_> = message.properties().unwrap().iter().collect();
            assert_eq!(
                properties,
                [("originalUserID".into(), Primitive::String(user.into()))]
            );
        }
    });
}

#[test]
fn a_malformed_frame_closes_only_its_connection() {
    each(|world| {
        let mut bystander = Jms::connect(world, "bystander");
        for bytes in [
            &b"\xff\xff\xff\xff"[..],
            b"\0\0\0\0",
            b"\0\0\0\x06\x63\0\0\0\0\0",
            b"AMQP\0\x01\0\0",
        ] {
            let mut jms = Jms::connect(world, "c");
            world.pipes[jms.pipe].to_broker.extend(bytes);
            assert!(
                jms.is_closed(world) && jms.error.contains("protocol error"),
                "{bytes:?}"
            );
        }
        bystander.fill(world, "q", [1]);
    });
}

#[test]
fn sessions_and_links_are_limited() {
    each_with(
        |config| (config.max_sessions, config.max_links) = (1, 2),
        |world| {
            let mut jms = Jms::connect(world, "c");
            assert_eq!(jms.call(world, SessionInfo::default()), NO_RESOURCE);
            assert_eq!(jms.call(world, consume("a,b", 1)), NO_RESOURCE);
            jms.ok(world, consume("a", 1));
        },
    );
}

#[test]
fn commands_in_any_order_are_all_answered_and_leave_nothing_behind() {
    const NAMES: [&str; 8] = [
        "a.1",
        "a.2",
        "a.*",
        "a.1,a.2",
        "a.1,topic://t",
        "topic://t",
        "topic://t,u",
        "temp-queue://c:1",
    ];

    for seed in 1..=4u64 {
        each(|world| {
            let mut jms = Jms::connect(world, "c");
            let mut state = seed;
            let mut draw = |below: i64| {
                state = state
                    .wrapping_mul(6_364_136_223_846_793_005)
                    .wrapping_add(1_442_695_040_888_963_407);
                (state >> 33) as i64 % below
            };

            let mut requests = Vec::new();
            for _ in 0..400 {
                let name = NAMES[draw(8) as usize];
                let consumer_id = consumer(draw(3));
                let transaction_id = [None, local(1), branch("x")][draw(3) as usize];
                let command: Command<'_> = match draw(16) {
                    0..3 => Message {
                        transaction_id,
                        ..message(name, draw(4))
                    }
                    .into(),
                    3..7 => MessageAck {
                        consumer_id,
                        transaction_id,
                        ..ack((draw(7) as u8).try_into().unwrap(), draw(4), draw(4))
                    }
                    .into(),
                    7..11 => txn(((draw(10) % 8) as u8).try_into().unwrap(), transaction_id).into(),
                    11 | 12 => ConsumerInfo {
                        consumer_id,
                        browser: draw(6) == 0,
                        subscription_name: (draw(3) == 0).then(|| "s".into()),
                        ..consume(name, draw(4) as i32)
                    }
                    .into(),
                    13 => RemoveInfo {
                        object_id: ObjectId::Consumer(consumer_id),
                        ..close_consumer(draw(20) - 2)
                    }
                    .into(),
                    14 => MessagePull {
                        consumer_id,
                        timeout: draw(3) - 1,
                        ..MessagePull::default()
                    }
                    .into(),
                    _ => DestinationInfo {
                        destination: destination(name),
                        operation: (draw(2) as u8).try_into().unwrap(),
                        ..DestinationInfo::default()
                    }
                    .into(),
                };

                requests.push(jms.request(world, command));
                if draw(4) == 0 {
                    world.pass(draw(120) as u64);
                    world.audit();
                }
            }

            assert!(!jms.is_closed(world), "seed {seed}: {}", jms.error);
            requests.into_iter().for_each(|id| {
                assert_ne!(jms.result(world, id), PENDING, "seed {seed}, command {id}")
            });
            jms.call(world, txn(TransactionOperation::Rollback, branch("x")));
        });
    }
}

fn operate(world: &mut World, jms: &Jms, command: ClientCommand) -> Vec<ClientReport> {
    match world.ask_at(
        world.pipes[jms.pipe].shard,
        broker::Command::Clients(command),
    ) {
        Reply::Clients(reports) => reports,
        other => panic!("{other:?}"),
    }
}

#[test]
fn operators_see_and_close_connections_and_consumers() {
    each(|world| {
        let mut jms = Jms::connect(world, "app");
        jms.fill(world, "q", [1]);
        jms.ok(world, consume("q", 5));

        let [connections, sessions, links] = [
            ClientKind::Connection,
            ClientKind::Session,
            ClientKind::Link,
        ]
        .map(|kind| {
            operate(
                world,
                &jms,
                ClientCommand::List(kind, ClientFilter::default()),
            )
        });
        let connection = &connections[0].connection;
        let link = links[1].link.as_ref().unwrap();
        assert_eq!(
            (
                connection.protocol,
                &*connection.container,
                sessions[0].links
            ),
            ("openwire", "app", 2)
        );
        assert_eq!(
            (
                link.queue.as_deref(),
                link.credit,
                link.unsettled,
                link.session
            ),
            (Some("q"), 4, 1, sessions[0].id)
        );

        operate(
            world,
            &jms,
            ClientCommand::Close(ClientKind::Link, links[1].id, "stuck".into()),
        );
        assert_eq!(
            (jms.events(world), world.counts("q").0),
            (format!("1 closed {FAILED}"), 1)
        );

        operate(
            world,
            &jms,
            ClientCommand::Close(
                ClientKind::Connection,
                connections[0].id,
                "maintenance".into(),
            ),
        );
        assert!(jms.is_closed(world) && jms.error == "maintenance");
    });
}

#[test]
fn a_shutdown_still_confirms_what_it_stores() {
    in_one(
        |_| {},
        |world| {
            let mut jms = Jms::connect(world, "c");
            world.declare("q");
            world.hold_store();
            let send = jms.request(world, message("q", 1));
            world.run();
            world.stop();
            world.run();
            world.free_store();
            assert_eq!(jms.result(world, send), OK);
            assert!(jms.is_closed(world) && world.stopped.len() == 2);
        },
    );
}

#[test]
fn another_user_cannot_keep_a_client_out_with_its_generated_ids() {
    const ID: &str = "ID:app-40001-1700000000000-1:1";

    each(|world| {
        world.set_users(users(&[("ann", "q=send,create"), ("eve", "")]));
        let mut eve = Jms::connect_with(world, ID, as_user(ID, "eve", "secret"));

        let login = ConnectionInfo {
            failover_reconnect: true,
            ..as_user(ID, "ann", "secret")
        };
        let mut ann = Jms::connect_with(world, ID, login);

        ann.fill(world, "q", [1]);
        assert!(!eve.is_closed(world));
    });
}
