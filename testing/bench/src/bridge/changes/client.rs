//! An AMQP 0-9-1 client that declares, binds and deletes queues, and waits for each answer.

use packhorse_amqp091::{FRAME_OVERHEAD, Frame, Method, PROTOCOL_HEADER, Table};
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

    /// Declares a durable queue, binds it and deletes it.
    pub(super) fn cycle(&mut self, queue: &str) -> io::Result<()> {
        let arguments = Table(&[]);
        let no_wait = false;
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            no_wait,
            arguments,
        };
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

        self.call(CHANNEL, declare)?;
        self.call(CHANNEL, bind)?;
        self.call(CHANNEL, delete)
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
        let mut header = [0; FRAME_OVERHEAD - 1];
        self.0.read_exact(&mut header)?;
        let [_, _, _, length @ ..] = header;
        let rest = u64::from(u32::from_be_bytes(length)) + 1;
        let mut frame = header.to_vec();
        (&mut self.0).take(rest).read_to_end(&mut frame)?;

        match Frame::decode(&mut &frame[..], FRAME_BYTES).map_err(io::Error::other)? {
            Some((
                _,
                Frame::Method(Method::Close { text, .. } | Method::ChannelClose { text, .. }),
            )) => Err(io::Error::other(text)),
            Some(_) => Ok(()),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}
