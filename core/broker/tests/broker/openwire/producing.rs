//! Confirms, windows, full queues, and large and scheduled messages.

use super::client::*;
use crate::world::{World, each, each_with, in_one};
use packhorse_broker::{self as broker, Lost, OnFull, QueueLimits, QueuePatch};
use packhorse_openwire::TransactionOperation::*;
use packhorse_openwire::*;

fn declare_small(world: &mut World, on_full: OnFull) {
    let limits = Some(QueueLimits {
        max_messages: Some(2),
        max_bytes: None,
        on_full,
    });
    world.put(
        "small",
        QueuePatch {
            limits,
            ..QueuePatch::default()
        },
    );
}

fn windowed(to: &str) -> ProducerInfo<'_> {
    ProducerInfo {
        producer_id: producer(2),
        destination: Some(destination(to)),
        window_size: 9999,
        ..ProducerInfo::default()
    }
}

/// Covers ARTEMIS-1607.
#[test]
fn responses_wait_for_the_disk() {
    each(|world| {
        let mut jms = super::consuming::consuming(world, 1, 1);
        world.hold_store();
        jms.tell(world, txn(Begin, local(1)));
        jms.tell(
            world,
            Message {
                transaction_id: local(1),
                ..message("q", 2)
            },
        );

        let commands: [Command<'_>; 4] = [
            txn(CommitOnePhase, local(1)).into(),
            message("q", 3).into(),
            ack(AckKind::Standard, 1, 1).into(),
            close_consumer(1).into(),
        ];
        let ids = commands.map(|command| jms.request(world, command));
        ids.into_iter()
            .for_each(|id| assert_eq!(jms.result(world, id), PENDING));

        world.free_store();
        ids.into_iter()
            .for_each(|id| assert_eq!(jms.result(world, id), OK));
    });
}

#[test]
fn a_full_queue_withholds_its_answers_and_blocks_nothing_else() {
    each(|world| {
        declare_small(world, OnFull::Block);
        let mut jms = Jms::connect(world, "c");
        jms.tell(world, windowed("small"));

        (1..=3).for_each(|number| jms.tell(world, message("small", number)));
        jms.tell(
            world,
            Message {
                producer_id: producer(2),
                content: Some(b"abc"),
                ..message("small", 4)
            },
        );
        let send = jms.request(world, message("small", 5));
        let composite = jms.request(world, message("small,other", 6));

        jms.tell(world, txn(Begin, local(1)));
        jms.tell(
            world,
            Message {
                transaction_id: local(1),
                ..message("small", 7)
            },
        );
        world.run();
        let commit = jms.request(world, txn(CommitOnePhase, local(1)));

        jms.fill(world, "other", [8]);
        [send, composite, commit]
            .into_iter()
            .for_each(|id| assert_eq!(jms.result(world, id), PENDING));
        assert_eq!(crate::blocked::blocked(world), ["small 2"]);

        jms.ok(world, consume("small", 10));
        assert_eq!(jms.events(world), "1 2 3 4 5 6 7");

        jms.tell(world, ack(AckKind::Standard, 1, 7));
        assert_eq!(jms.events(world), "window+1027");
        [send, composite, commit]
            .into_iter()
            .for_each(|id| assert_eq!(jms.result(world, id), OK));
    });
}

#[test]
fn a_rejecting_queue_refuses_every_kind_of_send() {
    each(|world| {
        declare_small(world, OnFull::Reject);
        let mut jms = Jms::connect(world, "c");
        jms.fill(world, "small", [0, 1]);

        assert_eq!(jms.call(world, message("small", 2)), NO_RESOURCE);
        assert_eq!(jms.call(world, message("other,small", 3)), NO_RESOURCE);

        world.pass(1000);
        (4..9).for_each(|number| jms.tell(world, message("small", number)));
        assert_eq!(jms.events(world), NO_RESOURCE, "one report for many");

        jms.tell(world, windowed("small"));
        jms.tell(
            world,
            Message {
                producer_id: producer(2),
                ..message("small", 9)
            },
        );
        assert_eq!(jms.events(world), "window+1024");

        jms.tell(world, txn(Begin, local(1)));
        jms.tell(
            world,
            Message {
                transaction_id: local(1),
                ..message("other,small", 10)
            },
        );
        assert_eq!(jms.call(world, txn(CommitOnePhase, local(1))), ROLLED_BACK);
        assert_eq!([peek(world, "small"), peek(world, "other")], ["0 1", ""]);
    });
}

/// Covers ARTEMIS-3604.
#[test]
fn asynchronous_sends_are_not_read_faster_than_they_are_stored() {
    in_one(
        |config| config.memory_bytes = 16 << 20,
        |world| {
            let mut jms = Jms::connect(world, "c");
            let content = vec![0; 64 << 10];

            for queue in ["a", "b"] {
                world.declare(queue);
                world.hold_store();
                (0..400).for_each(|number| {
                    jms.tell(
                        world,
                        Message {
                            content: Some(&content),
                            ..message(queue, number)
                        },
                    )
                });
                world.run();
                assert!(
                    world.pipes[jms.pipe].paused && world.queue(queue).counters.staged < 400,
                    "{queue}"
                );

                world.free_store();
                world.pass(100);
                assert_eq!(world.counts(queue).0, 400);
            }
        },
    );
}

#[test]
fn large_messages_keep_their_content_and_their_order() {
    let content: Vec<u8> = (0..2_500_000u32).map(|at| (at % 251) as u8).collect();

    each(|world| {
        let mut jms = Jms::connect(world, "c");
        let large = |to, number| Message {
            content: Some(&content),
            jms_type: Some("large".into()),
            ..message(to, number)
        };

        jms.tell(world, large("q", 1));
        jms.tell(
            world,
            Message {
                producer_id: producer(7),
                ..message("q", 2)
            },
        );
        jms.tell(world, large("q,other", 3));
        jms.tell(world, txn(Begin, local(1)));
        jms.tell(
            world,
            Message {
                transaction_id: local(1),
                ..large("q", 4)
            },
        );
        jms.ok(world, txn(CommitOnePhase, local(1)));

        world.crash(1);
        let mut jms = Jms::connect(world, "c");
        // The world counts the reading of a file as idle.
        let read_files = |world: &mut World| (0..50).for_each(|_| world.run());

        jms.tell(world, consume("q", 9));
        read_files(world);
        assert_eq!(jms.events(world), "1 2 3 4");

        jms.tell(world, close_consumer(-1));
        jms.ok(
            world,
            ConsumerInfo {
                selector: Some("JMSType = 'large'".into()),
                ..consume("q,other", 9)
            },
        );
        read_files(world);
        jms.events(world);
        assert!(
            jms.messages()[4..]
                .iter()
                .map(|message| message.content)
                .eq([Some(&content[..]); 4])
        );
    });
}

#[test]
fn concurrent_large_messages_take_turns_for_memory() {
    in_one(
        |config| config.memory_bytes = 16 << 20,
        |world| {
            let content = vec![0; 4 << 20];
            let mut clients = ["a", "b", "c", "d", "e", "f"].map(|name| Jms::connect(world, name));
            let mut has_paused = false;

            for jms in &mut clients {
                jms.tell(
                    world,
                    Message {
                        content: Some(&content),
                        ..message("q", 1)
                    },
                );
            }
            for _ in 0..10 {
                world.turn();
                has_paused |= world.pipes.iter().any(|pipe| pipe.paused);
            }

            world.pass(1000);
            assert_eq!((has_paused, world.counts("q").0), (true, 6));

            clients
                .iter_mut()
                .for_each(|jms| jms.tell(world, consume("q", 1)));
            for _ in 0..100 {
                world.pass(5);
                assert!(
                    world.table_sizes()["large frames"] <= 2,
                    "each shard reads one file at a time"
                );
            }
            assert_eq!(clients.map(|mut jms| jms.events(world)), ["1"; 6]);
        },
    );
}

#[test]
fn an_oversized_message_is_skipped_and_fails_its_transaction() {
    each_with(
        |config| config.max_message_bytes = 10_000,
        |world| {
            let mut jms = Jms::connect(world, "c");
            let content = vec![0; 300_000];
            assert_eq!(
                jms.call(
                    world,
                    Message {
                        content: Some(&content),
                        ..message("q", 1)
                    }
                ),
                FAILED
            );
            assert!(jms.error.contains("at most 10000 bytes"));

            jms.tell(world, txn(Begin, local(1)));
            jms.tell(
                world,
                Message {
                    content: Some(&content),
                    transaction_id: local(1),
                    ..message("q", 2)
                },
            );
            assert_eq!(jms.call(world, txn(CommitOnePhase, local(1))), ROLLED_BACK);

            jms.fill(world, "q", [3]);
            assert_eq!(peek(world, "q"), "3");
        },
    );
}

/// Covers ARTEMIS-3711.
#[test]
fn a_scheduled_delay_holds_the_message_back() {
    each(|world| {
        let mut jms = super::consuming::consuming(world, 0, 9);
        for (number, name, value, result) in [
            (1, "AMQ_SCHEDULED_DELAY", Primitive::Long(2000), OK),
            (
                2,
                "AMQ_SCHEDULED_DELAY",
                Primitive::String("1000".into()),
                OK,
            ),
            (
                3,
                "AMQ_SCHEDULED_REPEAT",
                Primitive::Int(1001),
                "javax.jms.MessageFormatException",
            ),
        ] {
            let mut properties = Vec::new();
            MapWriter::new(&mut properties).put(name, value);
            assert_eq!(
                jms.call(
                    world,
                    Message {
                        marshalled_properties: Some(&properties),
                        ..message("q", number)
                    }
                ),
                result
            );
        }

        for expected in ["", "2", "1"] {
            world.pass(900);
            assert_eq!(jms.events(world), expected);
        }

        let received = jms.messages()[0].marshalled_properties.map(<[u8]>::to_vec);
        jms.ok(
            world,
            Message {
                marshalled_properties: received.as_deref(),
                ..message("q", 4)
            },
        );
        assert_eq!(
            jms.events(world),
            "4",
            "a forwarded message is not delayed again"
        );
    });
}

#[test]
fn sends_that_arrived_are_stored_after_the_socket_is_gone() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        world.hold_store();
        (1..=3).for_each(|number| jms.tell(world, message("new", number)));
        world.run();
        world.cut_pipe(jms.pipe, Lost::Eof);
        world.run();
        world.free_store();
        assert_eq!(peek(world, "new"), "1 2 3");
    });
}

#[test]
fn a_producer_creates_its_deleted_queue_again() {
    each(|world| {
        let mut jms = Jms::connect(world, "c");
        jms.ok(world, windowed("q"));
        world.ask(broker::Command::QueueDelete {
            name: "q".into(),
            force: true,
            by: None,
        });
        jms.ok(
            world,
            Message {
                producer_id: producer(2),
                ..message("q", 1)
            },
        );
        assert_eq!(peek(world, "q"), "1");
    });
}

#[test]
fn a_network_connector_forwards_once_per_queue_and_not_in_duplex() {
    each(|world| {
        declare_small(world, OnFull::Block);
        let mut bridge = Jms::network_connector(world);

        ["small", "q"]
            .into_iter()
            .for_each(|queue| bridge.fill(world, queue, [1, 2, 1, 3]));
        assert_eq!([peek(world, "small"), peek(world, "q")], ["1 2 3"; 2]);

        let mut duplex = Jms::negotiated(world, "duplex");
        duplex.tell(
            world,
            BrokerInfo {
                network_connection: true,
                duplex_connection: true,
                ..BrokerInfo::default()
            },
        );
        assert!(duplex.is_closed(world) && duplex.error.contains("duplex"));
    });
}

#[test]
fn a_producer_whose_replay_failed_gets_its_window_back() {
    each(|world| {
        let mut jms = super::failover::reconnect(world);
        let name = "temp-queue://other:1";
        assert_eq!(jms.call(world, windowed(name)), NO_DESTINATION);
        jms.tell(
            world,
            Message {
                producer_id: producer(2),
                content: Some(b"abc"),
                ..message(name, 1)
            },
        );
        assert!(jms.events(world).starts_with("window+1027"));
    });
}

#[test]
fn session_order_holds_between_a_forwarded_and_a_direct_message() {
    each(|world| {
        world.ask(crate::forwarding::rule("q + a b c"));
        let mut jms = Jms::connect(world, "app");
        jms.ok(world, message("q", 1));
        let second = ProducerInfo {
            producer_id: producer(2),
            ..ProducerInfo::default()
        };
        jms.ok(world, second);

        jms.tell(world, message("q", 2));
        for queue in ["a", "b", "c"] {
            let direct = Message {
                producer_id: producer(2),
                ..message(queue, 3)
            };
            jms.tell(world, direct);
        }
        world.run();

        for queue in ["a", "b", "c"] {
            assert_eq!(peek(world, queue), "1 2 3");
        }
    });
}
