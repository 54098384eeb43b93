//! An AMQP 0-9-1 client with one channel, which waits for each answer.

use packhorse_amqp091::{FRAME_OVERHEAD, Frame, Method, PROTOCOL_HEADER, Properties, Table};
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const CHANNEL: u16 = 1;
const FRAME_BYTES: usize = 128 << 10;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Client(BufReader<TcpStream>);

impl Client {
    pub(super) fn connect(address: &str) -> io::Result<Client> {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(ANSWER_TIMEOUT))?;
        socket.write_all(&PROTOCOL_HEADER[..])?;

        let login = Method::StartOk {
            properties: Table(&[]),
            mechanism: "PLAIN",
            response: b"\0guest\0guest",
            locale: "",
        };
        let tune = Method::TuneOk {
            channel_max: CHANNEL,
            frame_max: FRAME_BYTES as u32,
            heartbeat: 0,
        };
        let open = Method::Open {
            virtual_host: "/",
            capabilities: "",
            insist: false,
        };

        let mut client = Client(BufReader::new(socket));
        client.read_answer()?;
        client.call(0, login)?;
        client.send(0, tune)?;
        client.call(0, open)?;
        client.call(CHANNEL, Method::ChannelOpen)?;
        Ok(client)
    }

    /// Declares a durable queue.
    pub(super) fn declare(&mut self, queue: &str) -> io::Result<()> {
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(CHANNEL, declare)
    }

    /// Declares a durable queue, binds it and deletes it.
    pub(super) fn cycle(&mut self, queue: &str) -> io::Result<()> {
        let arguments = Table(&[]);
        let no_wait = false;
        let bind = Method::QueueBind {
            queue,
            exchange: "amq.direct",
            key: queue,
            no_wait,
            arguments,
        };
        let delete = Method::QueueDelete {
            queue,
            if_unused: false,
            if_empty: false,
            no_wait,
        };

        self.declare(queue)?;
        self.call(CHANNEL, bind)?;
        self.call(CHANNEL, delete)
    }

    /// Publishes persistent messages, and waits for the confirm of each.
    pub(super) fn publish(&mut self, queue: &str, count: usize, body: &[u8]) -> io::Result<()> {
        let publish = Method::Publish {
            exchange: "",
            key: queue,
            mandatory: false,
            immediate: false,
        };
        let properties = Properties {
            delivery_mode: Some(2),
            ..Properties::default()
        };
        let mut frames = Vec::new();
        Frame::Method(publish).encode(CHANNEL, &mut frames);
        Frame::Header(body.len() as u64, properties).encode(CHANNEL, &mut frames);
        Frame::encode_body(body, FRAME_BYTES, CHANNEL, &mut frames);

        self.call(CHANNEL, Method::ConfirmSelect { no_wait: false })?;
        for _ in 0..count {
            self.0.get_mut().write_all(&frames)?;
            self.read_answer()?;
        }
        Ok(())
    }

    pub(super) fn consume(&mut self, queue: &str, prefetch_count: u16) -> io::Result<()> {
        let qos = Method::Qos {
            prefetch_size: 0,
            prefetch_count,
            global: false,
        };
        let consume = Method::Consume {
            queue,
            consumer: "",
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: false,
            arguments: Table(&[]),
        };

        self.call(CHANNEL, qos)?;
        self.call(CHANNEL, consume)
    }

    /// Reads the next delivery, and acknowledges it.
    pub(super) fn receive(&mut self) -> io::Result<()> {
        let mut delivery_tag = 0;
        let mut length = None;
        let mut received = 0;
        while length != Some(received) {
            match decode(&self.read_frame()?)? {
                Frame::Method(Method::Deliver { tag, .. }) => delivery_tag = tag,
                Frame::Header(bytes, _) => length = Some(bytes),
                Frame::Body(part) => received += part.len() as u64,
                _ => {}
            }
        }

        self.send(
            CHANNEL,
            Method::Ack {
                tag: delivery_tag,
                multiple: false,
            },
        )
    }

    fn call(&mut self, channel: u16, method: Method<'_>) -> io::Result<()> {
        self.send(channel, method)?;
        self.read_answer()
    }

    fn send(&mut self, channel: u16, method: Method<'_>) -> io::Result<()> {
        let mut frame = Vec::new();
        Frame::Method(method).encode(channel, &mut frame);
        self.0.get_mut().write_all(&frame)
    }

    fn read_answer(&mut self) -> io::Result<()> {
        decode(&self.read_frame()?).map(drop)
    }

    fn read_frame(&mut self) -> io::Result<Vec<u8>> {
        let mut header = [0; FRAME_OVERHEAD - 1];
        self.0.read_exact(&mut header)?;
        let [_, _, _, length @ ..] = header;
        let rest = u64::from(u32::from_be_bytes(length)) + 1;
        let mut frame = header.to_vec();
        (&mut self.0).take(rest).read_to_end(&mut frame)?;
        Ok(frame)
    }
}

/// Decodes a frame. One that refuses or closes the client is an error.
fn decode(mut bytes: &[u8]) -> io::Result<Frame<'_>> {
    let decoded = Frame::decode(&mut bytes, FRAME_BYTES).map_err(io::Error::other)?;
    let (_, frame) = decoded.ok_or(io::ErrorKind::UnexpectedEof)?;

    match frame {
        Frame::Method(Method::Close { text, .. } | Method::ChannelClose { text, .. }) => {
            Err(io::Error::other(text))
        }
        Frame::Method(Method::Nack { .. }) => Err(io::Error::other("a message was refused")),
        Frame::Method(Method::Cancel { .. }) => Err(io::Error::other("a consumer was cancelled")),
        frame => Ok(frame),
    }
}
