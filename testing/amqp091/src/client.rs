//! A blocking client with one channel.

use crate::{BodyAssembler, CHANNEL, Error, Login, Publish};
use packhorse_amqp091::{FRAME_OVERHEAD, Frame, Method, PROTOCOL_HEADER, Table};
use std::collections::BTreeSet;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;

/// A frame's type, channel and payload length.
const FRAME_PREFIX_BYTES: usize = FRAME_OVERHEAD - 1;

/// A connection with one channel.
///
/// Requests are buffered until the client waits for the broker, or until [`Client::flush`]. A wait
/// skips the frames that it does not look for, and fails if the broker closes, refuses or cancels
/// anything. The socket's timeouts are the only ones.
pub struct Client {
    socket: BufReader<TcpStream>,
    frame_bytes: usize,
    output: Vec<u8>,
    /// Begins with the latest frame. It never shrinks, so that it is not zeroed for each frame.
    input: Vec<u8>,
    /// The sequence number of the latest publish.
    published: u64,
    unconfirmed: BTreeSet<u64>,
}

impl Client {
    /// Buffers the login and the opening of the channel. A refusal fails the first wait.
    pub fn new(socket: TcpStream, login: &Login<'_>) -> Client {
        let mut client = Client::before_login(socket, login);
        login.encode(&mut client.output);
        client.send(Method::ChannelOpen);
        client
    }

    /// Logs in and opens the channel. Like a client library, it waits for the reply to each step.
    pub fn log_in(socket: TcpStream, login: &Login<'_>) -> Result<Client, Error> {
        let mut client = Client::before_login(socket, login);

        client.output.extend(PROTOCOL_HEADER);
        client.wait_for(|reply| matches!(reply, Method::Start { .. }))?;

        login.encode_start_ok(&mut client.output);
        client.wait_for(|reply| matches!(reply, Method::Tune { .. }))?;

        login.encode_tune_ok(&mut client.output);
        client.flush()?;

        login.encode_open(&mut client.output);
        client.wait_for(|reply| matches!(reply, Method::OpenOk))?;

        client.call(Method::ChannelOpen, |reply| {
            matches!(reply, Method::ChannelOpenOk)
        })?;
        Ok(client)
    }

    fn before_login(socket: TcpStream, login: &Login<'_>) -> Client {
        Client {
            socket: BufReader::new(socket),
            frame_bytes: login.frame_bytes(),
            output: Vec::new(),
            input: Vec::new(),
            published: 0,
            unconfirmed: BTreeSet::new(),
        }
    }

    /// Declares a durable queue.
    pub fn declare_durable(&mut self, queue: &str) -> Result<(), Error> {
        self.declare(queue, false)
    }

    /// Declares an exclusive queue. Only its owner can do that again.
    pub fn declare_exclusive(&mut self, queue: &str) -> Result<(), Error> {
        self.declare(queue, true)
    }

    fn declare(&mut self, queue: &str, exclusive: bool) -> Result<(), Error> {
        let declare = Method::QueueDeclare {
            queue,
            passive: false,
            durable: !exclusive,
            exclusive,
            auto_delete: false,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(declare, |reply| {
            matches!(reply, Method::QueueDeclareOk { .. })
        })
    }

    /// Binds a queue to an exchange.
    pub fn bind(&mut self, queue: &str, exchange: &str, key: &str) -> Result<(), Error> {
        let bind = Method::QueueBind {
            queue,
            exchange,
            key,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(bind, |reply| matches!(reply, Method::QueueBindOk))
    }

    /// Deletes a queue, even if it has messages or consumers.
    pub fn delete(&mut self, queue: &str) -> Result<(), Error> {
        let delete = Method::QueueDelete {
            queue,
            if_unused: false,
            if_empty: false,
            no_wait: false,
        };
        self.call(delete, |reply| {
            matches!(reply, Method::QueueDeleteOk { .. })
        })
    }

    /// Turns publisher confirms on.
    pub fn select_confirms(&mut self) -> Result<(), Error> {
        let select = Method::ConfirmSelect { no_wait: false };
        self.call(select, |reply| matches!(reply, Method::ConfirmSelectOk))
    }

    /// Buffers a message.
    pub fn publish(&mut self, message: &Publish<'_>) {
        message.encode(CHANNEL, self.frame_bytes, &mut self.output);
        self.published += 1;
        self.unconfirmed.insert(self.published);
    }

    /// Waits for the confirms of the messages since the previous call. Confirms must have been on
    /// since before the client's first publish.
    pub fn wait_for_confirms(&mut self) -> Result<(), Error> {
        let mut unconfirmed = std::mem::take(&mut self.unconfirmed);
        self.flush()?;

        while !unconfirmed.is_empty() {
            if let Frame::Method(Method::Ack { tag, multiple }) = self.read_frame()? {
                if multiple {
                    unconfirmed.retain(|number| *number > tag);
                } else {
                    unconfirmed.remove(&tag);
                }
            }
        }
        Ok(())
    }

    /// Starts a consumer whose deliveries need acknowledgements.
    pub fn consume(&mut self, queue: &str, prefetch_count: u16) -> Result<(), Error> {
        let qos = Method::Qos {
            prefetch_size: 0,
            prefetch_count,
            global: false,
        };
        self.call(qos, |reply| matches!(reply, Method::QosOk))?;

        let consume = Method::Consume {
            queue,
            consumer: "",
            no_local: false,
            no_ack: false,
            exclusive: false,
            no_wait: false,
            arguments: Table(&[]),
        };
        self.call(consume, |reply| matches!(reply, Method::ConsumeOk { .. }))
    }

    /// Waits for the next delivery, acknowledges it, and returns its body.
    pub fn receive(&mut self) -> Result<Vec<u8>, Error> {
        self.flush()?;
        let tag = loop {
            if let Frame::Method(Method::Deliver { tag, .. }) = self.read_frame()? {
                break tag;
            }
        };
        let body = self.read_body()?;

        self.send(Method::Ack {
            tag,
            multiple: false,
        });
        self.flush()?;
        Ok(body)
    }

    /// Takes a message from a queue without an acknowledgement, and returns its body.
    pub fn get(&mut self, queue: &str) -> Result<Vec<u8>, Error> {
        let get = Method::Get {
            queue,
            no_ack: true,
        };
        self.call(get, |reply| matches!(reply, Method::GetOk { .. }))?;
        self.read_body()
    }

    /// Sends a method, and waits for a reply that `is_reply` accepts.
    pub fn call(
        &mut self,
        method: Method<'_>,
        is_reply: fn(&Method<'_>) -> bool,
    ) -> Result<(), Error> {
        self.send(method);
        self.wait_for(is_reply)
    }

    /// Buffers a method.
    pub fn send(&mut self, method: Method<'_>) {
        Frame::Method(method).encode(CHANNEL, &mut self.output);
    }

    /// Waits for a method that `is_expected` accepts.
    pub fn wait_for(&mut self, is_expected: fn(&Method<'_>) -> bool) -> Result<(), Error> {
        self.flush()?;
        loop {
            if let Frame::Method(method) = self.read_frame()?
                && is_expected(&method)
            {
                return Ok(());
            }
        }
    }

    /// Writes the buffered requests. They are discarded if that fails.
    pub fn flush(&mut self) -> Result<(), Error> {
        let written = self.socket.get_mut().write_all(&self.output);
        self.output.clear();
        Ok(written?)
    }

    fn read_body(&mut self) -> Result<Vec<u8>, Error> {
        let mut assembler = BodyAssembler::default();
        loop {
            if let Some(body) = assembler.push(&self.read_frame()?) {
                return Ok(body);
            }
        }
    }

    fn read_frame(&mut self) -> Result<Frame<'_>, Error> {
        let mut prefix = [0; FRAME_PREFIX_BYTES];
        self.socket.read_exact(&mut prefix)?;

        let [_, _, _, payload_length @ ..] = prefix;
        let payload_bytes = u32::from_be_bytes(payload_length) as usize;
        let size = payload_bytes + FRAME_OVERHEAD;
        if payload_bytes > self.frame_bytes {
            return Err(packhorse_amqp091::Error::FrameTooLarge(size, self.frame_bytes).into());
        }

        if self.input.len() < size {
            self.input.resize(size, 0);
        }
        self.input[..FRAME_PREFIX_BYTES].copy_from_slice(&prefix);
        self.socket
            .read_exact(&mut self.input[FRAME_PREFIX_BYTES..size])?;

        let decoded = Frame::decode(&mut &self.input[..size], self.frame_bytes)?;
        let (_channel, frame) = decoded.expect("the whole frame has been read");
        if let Frame::Method(method) = frame
            && let Some(error) = Error::reported_by(method)
        {
            return Err(error);
        }
        Ok(frame)
    }
}
