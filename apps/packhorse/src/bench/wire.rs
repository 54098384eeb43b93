//! One connection of many on one thread: reads and writes that do not wait, and a wait for all of them.

use super::clock;
use super::socket::Socket;
use crate::cli::Amqp;
use crate::endpoint::Endpoint;
use crate::{End, amqp};
use packhorse_client_core::{Client, Event, Failure, Input, Login, Misuse, Options, SessionId};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset, Interrupted, WouldBlock};
use std::io::IoSlice;
use std::time::{Duration, Instant};

/// Bytes read at once.
pub(super) const READ_BYTES: usize = 256 << 10;
/// Longest sleep, and the interval at which control commands and heartbeats are handled.
pub(super) const MAX_SLEEP_NS: u64 = 50_000_000;
/// Output of a connection above which no further message is added until some is written.
pub(super) const OUTPUT_BYTES: usize = 256 << 10;
/// Pieces of output handed to one call.
const PIECES: usize = 64;

/// A client connection that shares its thread with others. The socket is blocking; each call chooses whether to wait.
pub(super) struct Wire {
    pub(super) client: Client,
    socket: Socket,
    held: Vec<u8>,
    start: Instant,
    is_open: bool,
    /// Whether the last write left output behind.
    pub(super) unwritten: bool,
}

impl Wire {
    /// Connects, logs in and begins a session.
    pub(super) fn open(amqp: &Amqp, purpose: &str) -> Result<(Wire, SessionId), End> {
        let endpoint = Endpoint::amqp(&amqp.amqp)?;
        let socket = Socket::connect(&endpoint, amqp.tls.load(&endpoint)?)
            .map_err(|error| crate::tls::unreachable(&endpoint, "--amqp", &error))?;
        let options = Options {
            container_id: amqp::container_id(purpose),
            hostname: Some(endpoint.host.clone()),
            login: Login::Negotiate {
                credentials: amqp::credentials(amqp, &endpoint),
                nonce: uuid::Uuid::new_v4().into_bytes(),
            },
            ..Options::default()
        };
        let client = Client::new(options, 0);
        let start = Instant::now();
        let mut wire = Wire {
            client,
            socket,
            held: Vec::new(),
            start,
            is_open: false,
            unwritten: false,
        };
        let mut buffer = vec![0; READ_BYTES];
        while !wire.is_open {
            if wire.start.elapsed() >= amqp::REPLY_TIMEOUT {
                return Err(amqp::not_amqp(&endpoint));
            }
            wire.write()?;
            wire.read(&mut buffer, true, |_, _, _| Ok(()))?;
        }
        let session = wire.client.begin(0)?;
        Ok((wire, session))
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Reads what is there and hands out its events, with the time of the read. False: nothing was there.
    pub(super) fn read(
        &mut self,
        buffer: &mut [u8],
        wait: bool,
        mut on: impl FnMut(&mut Client, Event<'_>, u64) -> Result<(), End>,
    ) -> Result<bool, End> {
        let bytes = match self.socket.read(buffer, wait) {
            Ok(0) => return Err(End::Unreachable("the broker closed the connection".into())),
            Ok(bytes) => bytes,
            Err(e) if matches!(e.kind(), WouldBlock | Interrupted) => return Ok(false),
            Err(e) => return Err(lost(e)),
        };
        let now_ns = clock::now_ns();
        let now_ms = self.now_ms();
        let mut input = Input {
            partial: &mut self.held,
            fresh: &buffer[..bytes],
        };
        let was_open = self.is_open;
        let failed = |failure| match failure {
            Failure::LoginRefused { .. } | Failure::Sasl(_) => amqp::login_refused(failure),
            _ if was_open => End::Unreachable(format!("AMQP connection failed: {failure}")),
            _ => End::Refused(failure.to_string()),
        };
        while let Some(event) = self.client.next(&mut input, now_ms).map_err(failed)? {
            match event {
                Event::Opened(_) => self.is_open = true,
                Event::LinkLost(lost) => {
                    return Err(End::Refused(format!(
                        "the broker ended a link: {}",
                        lost.reason
                    )));
                }
                Event::SessionLost { reason, .. } => {
                    return Err(End::Refused(format!(
                        "the broker ended a session: {reason}"
                    )));
                }
                Event::Closed { reason } => {
                    let end = if was_open {
                        End::Unreachable
                    } else {
                        End::Refused
                    };
                    return Err(end(format!("the broker closed the connection: {reason}")));
                }
                event => on(&mut self.client, event, now_ns)?,
            }
        }
        Ok(true)
    }

    /// Writes as much as the socket takes.
    pub(super) fn write(&mut self) -> Result<(), End> {
        self.client.flush(self.now_ms());
        loop {
            self.unwritten = self.client.output_len() > 0 || self.socket.has_buffered_output();
            if !self.unwritten {
                return Ok(());
            }
            let mut pieces = [IoSlice::new(&[]); PIECES];
            let mut count = 0;
            for (place, piece) in pieces.iter_mut().zip(self.client.output()) {
                *place = IoSlice::new(piece);
                count += 1;
            }
            match self.socket.write(&pieces[..count], false) {
                Ok(bytes) => self.client.written(bytes),
                Err(e) if e.kind() == WouldBlock => return Ok(()),
                Err(e) if e.kind() == Interrupted => {}
                Err(e) => return Err(lost(e)),
            }
        }
    }

    /// Keeps the connection alive when the peer wants to hear from us.
    pub(super) fn tick(&mut self) -> Result<(), End> {
        let now_ms = self.now_ms();
        if self.client.next_deadline().is_some_and(|at| at <= now_ms) {
            self.client
                .on_tick(now_ms)
                .map_err(|e| End::Unreachable(format!("connection error: {e}")))?;
        }
        Ok(())
    }

    /// How long a waiting read waits.
    pub(super) fn set_patience(&self, patience: Duration) -> Result<(), End> {
        self.socket
            .tcp
            .set_read_timeout(Some(patience))
            .map_err(|e| End::Unreachable(e.to_string()))
    }

    /// Closes in order: what was said before has reached the broker when this returns. Answer: the broker said so too, and
    /// nothing came that nobody looked at.
    pub(super) fn close(mut self, buffer: &mut [u8]) -> Result<bool, End> {
        let now_ms = self.now_ms();
        if self.client.close(now_ms).is_err() {
            return Ok(false);
        }
        let mut unread = false;
        self.set_patience(Duration::from_millis(100))?;
        let until = Instant::now() + Duration::from_secs(10);
        while Instant::now() < until {
            self.write()?;
            match self.socket.read(buffer, true) {
                // Whatever still comes is not for us; the answer and the end of the stream follow each other.
                Ok(0) => return Ok(false),
                Err(e) if matches!(e.kind(), ConnectionReset | BrokenPipe) => return Ok(false),
                Ok(bytes) => {
                    let mut input = Input {
                        partial: &mut self.held,
                        fresh: &buffer[..bytes],
                    };
                    while let Ok(Some(event)) = self.client.next(&mut input, now_ms) {
                        unread |= matches!(event, Event::Message(_));
                        if matches!(event, Event::Closed { .. }) {
                            return Ok(!unread);
                        }
                    }
                }
                Err(e) if matches!(e.kind(), WouldBlock | Interrupted) => {}
                Err(e) => return Err(lost(e)),
            }
        }
        Err(End::Unreachable(
            "the broker did not respond to the close".into(),
        ))
    }
}

impl From<Misuse> for End {
    fn from(misuse: Misuse) -> End {
        End::Refused(misuse.to_string())
    }
}

fn lost(error: std::io::Error) -> End {
    End::Unreachable(format!(
        "the connection to the broker was lost: {}",
        packhorse_tls::explain(&error)
    ))
}

/// Waits until one of the connections can be read, or written if it has output left, at most `wait_ns`. Fills
/// `readable`.
pub(super) fn wait<'a>(
    wires: impl Iterator<Item = &'a Wire>,
    wait_ns: u64,
    readable: &mut Vec<bool>,
) -> Result<(), End> {
    let flags = |wire: &Wire| {
        if wire.unwritten {
            PollFlags::IN | PollFlags::OUT
        } else {
            PollFlags::IN
        }
    };
    let mut fds: Vec<_> = wires
        .map(|wire| PollFd::new(&wire.socket.tcp, flags(wire)))
        .collect();
    let timeout = Timespec {
        tv_sec: (wait_ns / 1_000_000_000) as i64,
        tv_nsec: (wait_ns % 1_000_000_000) as _,
    };
    match poll(&mut fds, Some(&timeout)) {
        Ok(_) | Err(Errno::INTR) => {}
        Err(e) => return Err(lost(e.into())),
    }
    readable.clear();
    readable.extend(fds.iter().map(|fd| {
        fd.revents()
            .intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR)
    }));
    Ok(())
}
