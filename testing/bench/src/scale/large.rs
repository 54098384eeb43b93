//! Peak memory while eight messages of 100 MiB are sent at once, and then received at once, on each protocol.

mod amqp091;
mod artemis;
mod openwire;
mod stomp;

use super::broker::Broker;
use super::crowd::concurrently;
use super::{Options, Part, Result, Results};
use crate::stats::print_target;

use packhorse_client::Message;
use std::io::{BufReader, Read};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

const MESSAGES: usize = 8;
const BODY_BYTES: usize = 100 << 20;
/// This many zeros take about 250 KB when compressed.
const INFLATED_BYTES: usize = 250 << 20;
const MAX_MIB: f64 = 384.0;
const TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
enum Case {
    Amqp10,
    Amqp091,
    CoreBytes,
    CoreText,
    CoreCompressed,
    OpenWire,
    StompText,
}

impl Case {
    const ALL: [Case; 7] = [
        Case::Amqp10,
        Case::Amqp091,
        Case::CoreBytes,
        Case::CoreText,
        Case::CoreCompressed,
        Case::OpenWire,
        Case::StompText,
    ];

    fn name(self) -> &'static str {
        match self {
            Case::Amqp10 => "AMQP 1.0",
            Case::Amqp091 => "AMQP 0-9-1",
            Case::CoreBytes => "Core bytes",
            Case::CoreText => "Core text",
            Case::CoreCompressed => "Core, 250 KB that inflate to 250 MiB",
            Case::OpenWire => "OpenWire",
            Case::StompText => "STOMP text",
        }
    }

    async fn run(self, broker: &Broker, letters: &Arc<[u8]>) -> Result<()> {
        let amqp = broker.listener("amqp")?;
        match self {
            Case::Amqp10 => pass_amqp10(broker, letters).await,
            Case::Amqp091 => pass(&amqp, letters, amqp091::send, amqp091::receive),
            Case::CoreBytes => pass(&amqp, letters, artemis::send_bytes, artemis::receive_bytes),
            Case::CoreText => pass(&amqp, letters, artemis::send_text, artemis::receive_text),
            Case::CoreCompressed => {
                let zeros = vec![0; INFLATED_BYTES];
                artemis::send_compressed(&mut connect(&amqp)?, "compressed", &zeros)?;
                artemis::receive_bytes(&mut connect(&amqp)?, "compressed", &zeros)
            }
            Case::OpenWire => pass(
                &broker.listener("openwire")?,
                letters,
                openwire::send,
                openwire::receive,
            ),
            Case::StompText => pass(
                &broker.listener("stomp")?,
                letters,
                stomp::send,
                stomp::receive,
            ),
        }
    }
}

pub(super) async fn run(options: &Options, results: &mut Results) -> Result<()> {
    let letters = random_letters(BODY_BYTES + MESSAGES);
    let mut worst_mib = 0.0_f64;
    for shards in ["1", "4"] {
        let system = options.ours(&[
            "--openwire",
            "127.0.0.1:0",
            "--stomp",
            "127.0.0.1:0",
            "--shards",
            shards,
        ]);

        for case in Case::ALL {
            let broker = Broker::start(options, &system)?;
            case.run(&broker, &letters)
                .await
                .map_err(|error| format!("{}: {error}", case.name()))?;

            let peak_mib = broker.peak_rss_mib()?;
            let measure = format!("{}, --shards {shards}: peak RSS, MiB", case.name());
            results.add(Part::Large, &measure, peak_mib);
            worst_mib = worst_mib.max(peak_mib);
        }
    }

    let target = format!("peak RSS at most {MAX_MIB} MiB");
    print_target(&target, worst_mib <= MAX_MIB);
    if worst_mib > MAX_MIB {
        return Err(format!("peak RSS must be at most {MAX_MIB} MiB, got {worst_mib:.0}").into());
    }
    Ok(())
}

fn random_letters(length: usize) -> Arc<[u8]> {
    let mut state = 1_u64;
    let mut next_letter = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        b'a' + (state >> 60) as u8
    };
    (0..length).map(|_| next_letter()).collect()
}

/// Returns a message's body. Each starts at another letter, so that a misplaced chunk shows.
fn body_of(letters: &[u8], number: usize) -> &[u8] {
    &letters[number..number + BODY_BYTES]
}

fn queue_of(number: usize) -> String {
    format!("large-{number}")
}

type Socket = BufReader<TcpStream>;
/// Sends a body to a queue and waits for the confirm, or receives a message from it and compares the body.
type Client = fn(&mut Socket, &str, &[u8]) -> Result<()>;

fn connect(address: &str) -> Result<Socket> {
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    Ok(BufReader::new(socket))
}

fn pass(address: &str, letters: &[u8], send: Client, receive: Client) -> Result<()> {
    for client in [send, receive] {
        std::thread::scope(|scope| {
            let run = move |number| {
                client(
                    &mut connect(address)?,
                    &queue_of(number),
                    body_of(letters, number),
                )
            };

            let threads: Vec<_> = (0..MESSAGES)
                .map(|number| scope.spawn(move || run(number)))
                .collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().map_err(|_| "a client has panicked")?)
        })?;
    }
    Ok(())
}

async fn pass_amqp10(broker: &Broker, letters: &Arc<[u8]>) -> Result<()> {
    let mut sessions = Vec::new();
    for _ in 0..MESSAGES {
        sessions.push(broker.session().await?);
    }

    let sends = sessions
        .iter()
        .cloned()
        .enumerate()
        .map(|(number, session)| {
            let message = Message::new(body_of(letters, number).to_vec());
            async move {
                Ok(session
                    .producer(queue_of(number).as_str())
                    .await?
                    .send(message)
                    .await?)
            }
        });
    concurrently(sends).await?;

    let receives = sessions.into_iter().enumerate().map(|(number, session)| {
        let letters = letters.clone();
        async move {
            let consumer = session.consumer(queue_of(number).as_str()).await?;
            let message = consumer
                .receive_timeout(TIMEOUT)
                .await?
                .ok_or("a message is missing")?;
            compare(message.body(), body_of(&letters, number))
        }
    });
    concurrently(receives).await.map(drop)
}

/// Reads a frame that starts with the 32-bit length of its rest.
fn read_sized_frame(socket: &mut Socket) -> Result<Vec<u8>> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;

    let mut frame = length.to_vec();
    socket
        .take(u32::from_be_bytes(length).into())
        .read_to_end(&mut frame)?;
    Ok(frame)
}

fn compare(received: &[u8], sent: &[u8]) -> Result<()> {
    if received != sent {
        return Err(format!(
            "sent {} bytes, and received {} others",
            sent.len(),
            received.len()
        )
        .into());
    }
    Ok(())
}
