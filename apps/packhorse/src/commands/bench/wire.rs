//! A client connection that shares its thread with others, and the poll over all of them.

use super::clock;
use super::socket::Socket;
use crate::End;
use crate::client::amqp;
use crate::client::endpoint::Endpoint;
use crate::client::options::Amqp;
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
/// Maximum slices in one vectored write.
const PIECES: usize = 64;

/// A client connection that shares its thread with others. The socket is blocking; each call
/// chooses whether to wait.
pub(super) struct Wire {
    pub(super) client: Client,
    socket: Socket,
    /// The start of a frame that has not arrived completely.
    partial_frame: Vec<u8>,
    start: Instant,
    is_open: bool,
    /// Whether the last write left output behind.
    pub(super) unwritten: bool,
}

/// Says once if the broker or this program is too slow for the figures to mean anything.
fn warn_if_unoptimized(broker_build: Option<&str>) {
    static WARNING: std::sync::Once = std::sync::Once::new();

    let subject = if broker_build == Some("unoptimized") {
        "the broker"
    } else if packhorse_runtime::IS_UNOPTIMIZED {
        "this program"
    } else {
        return;
    };
    WARNING.call_once(|| errln!("packhorse: warning: {subject} is unoptimized, so the figures are far too low; build it with --release"));
}

impl Wire {
    /// Connects, logs in and begins a session.
    pub(super) fn open(amqp: &Amqp, purpose: &str) -> Result<(Wire, SessionId), End> {
        let endpoint = Endpoint::amqp(&amqp.amqp)?;
        let socket = Socket::connect(&endpoint, amqp.tls.load(&endpoint)?)
            .map_err(|error| crate::client::tls::unreachable(&endpoint, "--amqp", &error))?;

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
            partial_frame: Vec::new(),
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

    /// Reads once, and passes each event to `on_event` with the time of the read. Returns whether
    /// there was any input.
    pub(super) fn read(
        &mut self,
        buffer: &mut [u8],
        wait: bool,
        mut on_event: impl FnMut(&mut Client, Event<'_>, u64) -> Result<(), End>,
    ) -> Result<bool, End> {
        let bytes = match self.socket.read(buffer, wait) {
            Ok(0) => return Err(End::Unreachable("the broker closed the connection".into())),
            Ok(bytes) => bytes,
            Err(error) if matches!(error.kind(), WouldBlock | Interrupted) => return Ok(false),
            Err(error) => return Err(lost(error)),
        };

        let now_ns = clock::now_ns();
        let now_ms = self.now_ms();
        let mut input = Input {
            partial: &mut self.partial_frame,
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
                Event::Opened(frame) => {
                    self.is_open = true;
                    let properties = frame.decode().properties.unwrap_or_default();
                    let build = properties.get("packhorse:build");
                    warn_if_unoptimized(build.and_then(|value| value.as_text()));
                }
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
                event => on_event(&mut self.client, event, now_ns)?,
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
            for (slice, piece) in pieces.iter_mut().zip(self.client.output()) {
                *slice = IoSlice::new(piece);
                count += 1;
            }
            match self.socket.write(&pieces[..count], false) {
                Ok(bytes) => self.client.written(bytes),
                Err(error) if error.kind() == WouldBlock => return Ok(()),
                Err(error) if error.kind() == Interrupted => {}
                Err(error) => return Err(lost(error)),
            }
        }
    }

    /// Runs the connection's timers, which send heartbeats.
    pub(super) fn tick(&mut self) -> Result<(), End> {
        let now_ms = self.now_ms();
        if self.client.next_deadline().is_some_and(|at| at <= now_ms) {
            self.client
                .on_tick(now_ms)
                .map_err(|error| End::Unreachable(format!("connection error: {error}")))?;
        }
        Ok(())
    }

    /// Sets how long a blocking read waits.
    pub(super) fn set_read_timeout(&self, timeout: Duration) -> Result<(), End> {
        self.socket
            .tcp
            .set_read_timeout(Some(timeout))
            .map_err(|error| End::Unreachable(error.to_string()))
    }

    /// Closes the connection after all earlier output. Returns whether the broker confirmed the
    /// close, with no unchecked message before it.
    pub(super) fn close(mut self, buffer: &mut [u8]) -> Result<bool, End> {
        let now_ms = self.now_ms();
        if self.client.close(now_ms).is_err() {
            return Ok(false);
        }

        let mut unread = false;
        self.set_read_timeout(Duration::from_millis(100))?;
        let until = Instant::now() + Duration::from_secs(10);
        while Instant::now() < until {
            self.write()?;
            match self.socket.read(buffer, true) {
                // The stream has ended without the broker's close frame.
                Ok(0) => return Ok(false),
                Err(error) if matches!(error.kind(), ConnectionReset | BrokenPipe) => {
                    return Ok(false);
                }
                Ok(bytes) => {
                    let mut input = Input {
                        partial: &mut self.partial_frame,
                        fresh: &buffer[..bytes],
                    };
                    while let Ok(Some(event)) = self.client.next(&mut input, now_ms) {
                        unread |= matches!(event, Event::Message(_));
                        if matches!(event, Event::Closed { .. }) {
                            return Ok(!unread);
                        }
                    }
                }
                Err(error) if matches!(error.kind(), WouldBlock | Interrupted) => {}
                Err(error) => return Err(lost(error)),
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

/// Waits up to `wait_ns` until a connection has input or can write its pending output. Sets one
/// flag per connection in `readable`.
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
        Err(error) => return Err(lost(error.into())),
    }

    readable.clear();
    readable.extend(fds.iter().map(|fd| {
        fd.revents()
            .intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR)
    }));
    Ok(())
}
