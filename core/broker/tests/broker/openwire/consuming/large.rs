//! Large messages between all protocols: a slow consumer holds only a chunk of one in memory.

use crate::large::allocations::allocated_bytes;
use crate::large::stalling::{SMALL_MEMORY, stall};
use crate::openwire::client::*;
use crate::world::{World, each, each_with, in_one};
use packhorse_amqp10::message::{BodySection, write_data};
use packhorse_openwire::{
    AckKind, ConsumerInfo, MapWriter, Message, MessageKind, Primitive, TransactionOperation,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Via {
    Amqp,
    OpenWire,
    Compressed,
    Stomp,
}

fn body(length: usize) -> Vec<u8> {
    b"0123456789abc".repeat(length / 13)
}

fn send(world: &mut World, via: Via, to: &str, body: &[u8]) {
    match via {
        Via::Amqp => {
            let client = world.client("sender");
            let mut bytes = Vec::new();
            let link = world[client].sender(to);
            world.run();

            write_data(&mut bytes, body);
            world[client].send(link, bytes);
            world.run();
            world[client].close();
        }
        Via::OpenWire | Via::Compressed => {
            let mut jms = Jms::connect(world, "sender");
            let compressed = via == Via::Compressed;
            let mut deflated = (body.len() as u32).to_be_bytes().to_vec();
            if compressed {
                deflated.extend(miniz_oxide::deflate::compress_to_vec_zlib(body, 1));
            }
            let content = Some(if compressed { &deflated } else { body });

            jms.ok(
                world,
                Message {
                    content,
                    compressed,
                    ..message(to, 1)
                },
            );
            jms.close(world);
        }
        Via::Stomp => {
            let stomp = world.stomp("");
            let length = body.len();
            let head = format!("SEND\ndestination:{to}\ncontent-length:{length}\n\n");
            world.pipes[stomp.pipe]
                .to_broker
                .extend([head.as_bytes(), body, b"\0"].concat());
        }
    }

    world.pass(0);
}

/// Returns the bodies that a consumer has received.
type Bodies = Box<dyn FnOnce(&mut World) -> Vec<Vec<u8>>>;

/// Subscribes with credit for one message. The consumer reads `room` bytes of it, until its bodies
/// are asked for.
fn subscribe(
    world: &mut World,
    via: Via,
    name: &'static str,
    from: &str,
    browses: bool,
    room: usize,
) -> Bodies {
    let bodies: Bodies = match via {
        Via::Amqp => {
            let client = world.client(name);
            let link = if browses {
                world[client].browser(from, 1)
            } else {
                world[client].receiver(from, 1)
            };

            Box::new(move |world| {
                let bodies = world[client].links[link].got.iter().map(|got| {
                    match got.view().body().next() {
                        Some(BodySection::Data(bytes)) => bytes.to_vec(),
                        _ => panic!("the body is not a data section"),
                    }
                });
                bodies.collect()
            })
        }
        Via::OpenWire | Via::Compressed => {
            let mut jms = Jms::connect(world, name);
            jms.tell(
                world,
                ConsumerInfo {
                    browser: browses,
                    ..consume(from, 1)
                },
            );

            Box::new(move |world| {
                jms.events(world);
                let inflate = |message: Message<'_>| match message.body(&mut Vec::new(), usize::MAX)
                {
                    Ok(packhorse_openwire::Body::Bytes(bytes)) => bytes.to_vec(),
                    _ => panic!("the body is not bytes"),
                };
                jms.messages().into_iter().map(inflate).collect()
            })
        }
        Via::Stomp => {
            let stomp = world.stomp("");
            let terms = format!("ack:client activemq.prefetchSize:1 browser:{browses}");
            stomp.write(world, &format!("SUBSCRIBE id:1 destination:{from} {terms}"));

            Box::new(move |world| {
                stomp
                    .exchange(world, "")
                    .into_iter()
                    .map(|frame| frame.body)
                    .filter(|body| !body.is_empty())
                    .collect()
            })
        }
    };

    let pipe = world.pipes.len() - 1;
    world.pipes[pipe].room = room;
    world.pass(0);

    Box::new(move |world| {
        world.pipes[pipe].room = usize::MAX;
        world.pass(0);
        bodies(world)
    })
}

#[test]
#[ignore = "needs an optimized build"]
fn slow_consumers_hold_little_memory_and_delay_nobody_for_every_pair_of_protocols() {
    const LENGTH: usize = 12 << 20;
    let body = body(LENGTH);

    for from in [Via::Amqp, Via::OpenWire, Via::Compressed, Via::Stomp] {
        for to in [Via::Amqp, Via::OpenWire, Via::Stomp] {
            in_one(
                |config| config.memory_bytes = 16 << 20,
                |world| {
                    let subscriber = subscribe(world, to, "subscriber", "topic://t", false, 4096);
                    let fast = subscribe(world, to, "fast", "topic://t", false, usize::MAX);
                    send(world, from, "q", &body);

                    let before = allocated_bytes();
                    let browser = subscribe(world, to, "browser", "q", true, 4096);
                    let consumer = subscribe(world, to, "consumer", "q", false, 4096);
                    let held = allocated_bytes() - before;
                    assert!(
                        held < 9 << 20,
                        "{from:?} to {to:?}: two stalled consumers hold {held} bytes"
                    );

                    send(world, from, "topic://t", &body);
                    for bodies in [fast, subscriber, browser, consumer] {
                        assert!(bodies(world) == [&body[..]], "{from:?} to {to:?}");
                    }
                },
            );
        }
    }
}

#[test]
fn a_slow_consumer_with_credit_for_one_message_leaves_the_next_to_others() {
    let body = body(2 << 20);
    for via in [Via::Amqp, Via::OpenWire, Via::Stomp] {
        in_one(
            |_| {},
            |world| {
                (0..2).for_each(|_| send(world, Via::Stomp, "q", &body));
                let _slow = subscribe(world, via, "slow", "q", false, 4096);
                assert!(
                    subscribe(world, via, "fast", "q", false, usize::MAX)(world) == [&body[..]],
                    "{via:?}"
                );
            },
        );
    }
}

/// Returns a client whose consumer of `q` has read the start of message 1.
fn mid_frame(world: &mut World, browser: bool) -> Jms {
    let mut jms = Jms::connect(world, "slow");
    jms.ok(
        world,
        Message {
            content: Some(&body(3 << 20)),
            ..message("q", 1)
        },
    );
    world.pipes[jms.pipe].room = 4096;
    jms.tell(
        world,
        ConsumerInfo {
            browser,
            ..consume("q", 10)
        },
    );
    world.pass(0);
    jms
}

fn read_on(world: &mut World, jms: &Jms) {
    world.pipes[jms.pipe].room = usize::MAX;
    world.pass(0);
}

#[test]
fn other_frames_and_a_close_wait_for_the_end_of_a_large_message() {
    each(|world| {
        let mut jms = mid_frame(world, false);
        let sent = jms.request(world, message("other", 2));
        jms.tell(
            world,
            ConsumerInfo {
                consumer_id: consumer(2),
                ..consume("other", 10)
            },
        );
        let closed = jms.request(world, close_consumer(-1));
        assert_eq!(jms.result(world, sent), PENDING);
        read_on(world, &jms);
        assert_eq!(
            [sent, closed].map(|command| jms.result(world, command) == OK),
            [true; 2]
        );
        assert_eq!(jms.events(world), "1 2");
        assert!(jms.messages()[0].content == Some(&body(3 << 20)));
    });
}

#[test]
fn consumers_of_one_connection_take_turns_with_large_messages() {
    each(|world| {
        let mut jms = mid_frame(world, false);
        jms.tell(
            world,
            Message {
                kind: MessageKind::Object,
                content: Some(&body(2 << 20)),
                ..message("other", 2)
            },
        );
        jms.tell(
            world,
            ConsumerInfo {
                consumer_id: consumer(2),
                ..consume("other", 10)
            },
        );
        world.pass(0);
        read_on(world, &jms);
        assert_eq!(jms.events(world), "1 2");
        assert!(jms.messages()[1].content == Some(&body(2 << 20)));
    });
}

#[test]
fn a_message_returns_if_its_connection_is_lost_while_a_close_waits() {
    each(|world| {
        let mut jms = mid_frame(world, false);
        jms.tell(world, close_consumer(-1));
        jms.cut(world);
        assert_eq!(
            subscribe(world, Via::Stomp, "next", "q", false, usize::MAX)(world).len(),
            1
        );
    });
}

#[test]
fn damage_within_a_frame_ends_the_connection_instead_of_completing_the_frame() {
    each(|world| {
        let mut jms = mid_frame(world, false);
        world.memory.cut_large_files(2 << 20);
        read_on(world, &jms);
        assert!(jms.is_closed(world) && jms.messages().is_empty());
        assert_eq!(world.queue("q").counters.damaged, 1);
        assert!(world.logged("is damaged"));
        world.logs.clear();
    });
}

#[test]
fn a_browser_gets_all_of_a_message_that_is_consumed_meanwhile() {
    each(|world| {
        let mut browser = mid_frame(world, true);
        let mut jms = Jms::connect(world, "consumer");
        jms.ok(world, consume("q", 1));
        world.pass(0);
        jms.ok(world, ack(AckKind::Standard, 1, 1));
        world.pass(1000);
        assert_eq!(world.memory.large_files(), 0);
        read_on(world, &browser);
        assert_eq!(browser.events(world), "1 end");
    });
}

#[test]
fn senders_that_stop_within_a_frame_have_it_on_disk_and_delay_nobody() {
    let long = body(6 << 20);
    let short = body(3 << 20);
    each_with(SMALL_MEMORY, |world| {
        let stalled = ["first", "second"].map(|name| {
            let mut jms = Jms::connect(world, name);
            let command = jms.request(
                world,
                Message {
                    content: Some(&long),
                    ..message("slow", 1)
                },
            );
            let rest = stall(world, jms.pipe);
            (jms, command, rest)
        });
        Jms::connect(world, "third").ok(
            world,
            Message {
                content: Some(&short),
                ..message("q", 1)
            },
        );
        assert_eq!(world.memory.large_files(), 3);

        let [(mut first, command, rest), (mut second, ..)] = stalled;
        second.cut(world);
        world.pipes[first.pipe].to_broker.extend(rest);
        assert_eq!(first.result(world, command), OK);
        assert_eq!(world.memory.large_files(), 2);
        assert!(
            subscribe(world, Via::OpenWire, "reader", "slow", false, usize::MAX)(world)
                == [&long[..]]
        );
    });
}

#[test]
fn the_properties_behind_a_large_body_apply_in_a_transaction_with_several_destinations() {
    let body = body(2 << 20);
    let mut properties = Vec::new();
    MapWriter::new(&mut properties).put("size", Primitive::Int(2));
    each(|world| {
        let mut jms = Jms::connect(world, "sender");
        jms.ok(world, txn(TransactionOperation::Begin, local(1)));
        let large = Message {
            content: Some(&body),
            marshalled_properties: Some(&properties),
            ..message("a,b", 1)
        };
        jms.tell(
            world,
            Message {
                transaction_id: local(1),
                ..large
            },
        );
        jms.tell(
            world,
            Message {
                transaction_id: local(1),
                ..message("a", 2)
            },
        );
        jms.ok(world, txn(TransactionOperation::CommitOnePhase, local(1)));
        assert_eq!(world.memory.large_files(), 2);

        jms.ok(
            world,
            ConsumerInfo {
                selector: Some("size = 2".into()),
                ..consume("b", 1)
            },
        );
        world.pass(0);
        assert_eq!(jms.events(world), "1");
        assert!(jms.messages()[0].content == Some(&body));
        assert_eq!(world.counts("a").0, 2);
    });
}
