//! Large and compressed messages of Core clients.

use super::allocations::{allocated_bytes, peak_bytes};
use super::stalling::{SMALL_MEMORY, stall};
use crate::artemis::client::{
    ConsumerSpec, Core, CoreMessage, GENERIC, Mode, QueueSpec, Response, UNLIMITED, message, peek,
};
use crate::world::{World, each, each_with, in_one};
use packhorse_artemis::{PropertyWriter, Text, Value, Wire, kind, property};

/// What the client sends by default.
const CHUNK_BYTES: usize = 100 << 10;

fn compressed(message: &CoreMessage) -> CoreMessage {
    let body = miniz_oxide::deflate::compress_to_vec_zlib(&message.body, 1);
    CoreMessage {
        body,
        ..message.clone()
    }
    .with(property::COMPRESSED, Value::Boolean(true))
}

/// Takes the only message of a queue.
fn receive(world: &mut World, queue: &str) -> CoreMessage {
    let mut core = Core::connect_in(world, Mode::PreAcknowledge);
    core.consume(world, queue);
    core.close(world);
    assert_eq!(core.deliveries.len(), 1);
    core.deliveries.remove(0).message
}

fn map_body(text: &str) -> Vec<u8> {
    let mut buffer = Vec::new();
    let mut map = PropertyWriter::new(&mut buffer);
    for number in 0..20_000 {
        map.put(&format!("key {number}"), Value::Int(number));
    }
    map.put_text("text", &[text]);
    map.put("bytes", Value::Bytes(text.as_bytes()));
    map.put("null", Value::Null);

    let mut body = Vec::new();
    map.finish().put(&mut body);
    body
}

fn stream_body(text: &str) -> Vec<u8> {
    let mut body = Vec::new();
    for number in 0..20_000 {
        Value::Long(number).put(&mut body);
    }
    for item in [Some("short"), Some(text), None] {
        body.push(Value::TEXT);
        item.map(String::from).put(&mut body);
    }
    Value::Bytes(text.as_bytes()).put(&mut body);
    body
}

/// Returns a message of each kind, and two that no AMQP value holds exactly.
fn messages_of_all_kinds() -> Vec<CoreMessage> {
    let text = "aé€😀".repeat(120_000);
    let of_kind = |kind, body| CoreMessage {
        kind,
        body,
        ..message("q", 1)
    };
    let mut object = Vec::new();
    text.as_bytes().put(&mut object);
    let mut unpaired = Vec::new();
    Text::new(&text, &mut Vec::new()).put(&mut unpaired);
    unpaired.splice(..0, [1, 0, 0, 0, 1, 0, 0, 0, 0, Value::TEXT]);
    unpaired.splice(unpaired.len() - 2.., *b"x\0");

    vec![
        message("q", 1).length(1_200_000),
        message("q", 1).text(&text),
        // This text is large only as the client encodes it.
        message("q", 1).text(&"x".repeat(600_000)),
        of_kind(kind::OBJECT, object),
        of_kind(kind::MAP, map_body(&text)),
        of_kind(kind::STREAM, stream_body(&text)),
        of_kind(kind::MAP, unpaired),
        of_kind(kind::PLAIN, text.into()),
    ]
}

#[test]
fn senders_that_stop_within_a_message_have_it_on_disk_and_delay_nobody() {
    let long = message("slow", 1).length(6 << 20);
    each_with(SMALL_MEMORY, |world| {
        let [mut first, mut second, mut third] = [(); 3].map(|()| Core::connect(world));
        first.begin_large(world, &long);
        for chunk in long.body.chunks(CHUNK_BYTES) {
            first.write_chunk(world, chunk, None);
        }
        let rest = stall(world, first.pipe);
        // A client with a high `minLargeMessageSize` sends one packet.
        second.write_message(world, &long, true);
        stall(world, second.pipe);
        third
            .send_large(world, &message("q", 2).length(3 << 20), CHUNK_BYTES)
            .ok();
        assert_eq!(world.memory.large_files(), 3);

        second.cut(world);
        world.pipes[first.pipe].to_broker.extend(rest);
        first.write_chunk(world, &[], Some(long.body.len()));
        first.response(world).ok();
        assert_eq!(world.memory.large_files(), 2);
        assert!(receive(world, "slow").body == long.body);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn every_kind_of_body_arrives_unchanged_however_it_is_sent() {
    for (index, sent) in messages_of_all_kinds().into_iter().enumerate() {
        in_one(
            |_| {},
            |world| {
                let mut core = Core::connect(world);
                for encoded in [sent.clone(), compressed(&sent)] {
                    for chunk_bytes in [Some(CHUNK_BYTES + 1), Some(1_100_000), None] {
                        match chunk_bytes {
                            Some(bytes) => core.send_large(world, &encoded, bytes).ok(),
                            None => core.send(world, &encoded).ok(),
                        }
                        let received = receive(world, "q");
                        assert_eq!(
                            received.kind, sent.kind,
                            "message {index} in chunks of {chunk_bytes:?}"
                        );
                        assert!(
                            received.body == sent.body,
                            "message {index} in chunks of {chunk_bytes:?}"
                        );
                    }
                }

                world.pass(1000);
                assert_eq!(world.memory.large_files(), 0);
            },
        );
    }
}

#[test]
#[ignore = "needs an optimized build"]
fn a_compressed_body_is_inflated_in_bounded_steps() {
    let bomb = compressed(&CoreMessage {
        body: vec![0; 48 << 20],
        ..message("q", 1)
    });
    in_one(
        |config| config.max_message_bytes = 20 << 20,
        |world| {
            let mut core = Core::connect(world);
            let peak = peak_bytes(|| {
                core.send(world, &bomb)
                    .fails(GENERIC, "after decompression")
            });
            assert!(peak < 8 << 20, "inflating took {peak} bytes");
        },
    );
}

#[test]
fn a_large_message_that_is_refused_leaves_no_file_and_fails_its_transaction() {
    let mut truncated = compressed(&message("q", 1).length(4 << 20));
    truncated.body.truncate(truncated.body.len() - 100);

    each_with(
        |config| config.max_message_bytes = 5 << 20,
        |world| {
            let mut core = Core::connect_in(world, Mode::Transacted);
            for (refused, words) in [
                (&truncated, "zlib"),
                (&message("q", 1).length(6 << 20), "limits.max_message_bytes"),
                (
                    &message("q", 1).length(11 << 20),
                    "twice limits.max_message_bytes",
                ),
            ] {
                core.send(world, &message("q", 2)).ok();
                core.send_large(world, refused, CHUNK_BYTES)
                    .fails(GENERIC, words);
                assert_ne!(core.commit(world), Response::Done);
                assert_eq!(world.memory.large_files(), 0);
            }

            assert_eq!(peek(world, "q"), "");
        },
    );
}

#[test]
fn a_large_message_keeps_its_place_in_a_transaction_for_a_topic() {
    let large = message("topic://t", 2).length(2 << 20);
    each(|world| {
        let mut core = Core::connect_in(world, Mode::Transacted);
        for name in ["a", "b"] {
            core.create_queue(world, QueueSpec::subscription("t", name))
                .ok();
        }
        core.send_large(world, &large, CHUNK_BYTES).ok();
        core.roll_back(world).ok();

        core.write_message(world, &message("topic://t", 1), false);
        core.write_message(world, &large, false);
        core.write_message(world, &message("topic://t", 3), false);
        core.commit(world).ok();
        assert_eq!([peek(world, "a"), peek(world, "b")], ["1 2 3"; 2]);
    });
}

#[test]
fn a_complete_message_is_stored_although_its_connection_fails_during_the_conversion() {
    let large = message("q", 1).length(4 << 20);
    each(|world| {
        let mut core = Core::connect(world);
        core.write_message(world, &compressed(&large), false);
        while !world.pipes[core.pipe].to_broker.is_empty() {
            world.turn();
        }
        core.cut(world);
        assert!(receive(world, "q").body == large.body);
    });
}

#[test]
#[ignore = "needs an optimized build"]
fn a_slow_consumer_holds_little_of_a_large_map_or_stream() {
    let text = "x".repeat(4 << 20);
    for (kind, body) in [
        (kind::MAP, map_body(&text)),
        (kind::STREAM, stream_body(&text)),
    ] {
        let sent = CoreMessage {
            kind,
            body,
            ..message("q", 1)
        };
        in_one(
            |_| {},
            |world| {
                let mut core = Core::connect(world);
                core.send_large(world, &sent, CHUNK_BYTES).ok();

                let consumer = 1;
                core.create_consumer(
                    world,
                    ConsumerSpec {
                        id: consumer,
                        queue: "q",
                        ..ConsumerSpec::default()
                    },
                )
                .ok();
                let before = allocated_bytes();
                core.credit(world, consumer, 100_000);
                let held = allocated_bytes() - before;
                assert!(
                    held < 3 << 20,
                    "a consumer without credit holds {held} bytes"
                );

                core.credit(world, consumer, UNLIMITED);
                assert!(core.deliveries[0].message.body == sent.body);
            },
        );
    }
}
