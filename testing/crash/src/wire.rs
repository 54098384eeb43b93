//! A connection for tests that decide which frame is sent when. Everything else uses `packhorse-client`.

use packhorse_client_core::{
    Client, Event, Failure, Input, Login, Misuse, OpenFrame, Options, SessionId,
};
use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

/// Size of the read buffer.
const READ_BYTES: usize = 64 << 10;
/// Timeout for opening, writing to and closing a connection.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why a connection can no longer be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Broken {
    /// The socket was closed or failed.
    Lost(String),
    /// The broker closed the connection.
    Closed {
        /// The AMQP error condition, if any.
        condition: Option<String>,
        /// The description of the error.
        why: String,
    },
    /// A link or session ended, or the broker violated the protocol.
    Refused(String),
}

/// The client engine on a blocking socket.
pub struct Wire {
    /// The protocol engine.
    pub client: Client,
    socket: TcpStream,
    held: Vec<u8>,
    buffer: Vec<u8>,
    start: Instant,
}

impl Wire {
    /// Connects as this container, logs in and begins a session.
    pub fn open(to: SocketAddr, container: &str) -> Result<(Wire, SessionId), Broken> {
        let options = Options {
            container_id: container.into(),
            login: Login::Anonymous,
            ..Options::default()
        };
        Wire::open_with(to, options, |_| {})
    }

    /// Like [`Wire::open`], with explicit options. Passes the broker's `open` to `opened`.
    pub fn open_with(
        to: SocketAddr,
        options: Options,
        mut opened: impl FnMut(&OpenFrame<'_>),
    ) -> Result<(Wire, SessionId), Broken> {
        let socket = TcpStream::connect(to).map_err(lost)?;
        socket.set_nodelay(true).map_err(lost)?;
        // A full broker stops reading, so writes need a timeout too.
        socket.set_write_timeout(Some(TIMEOUT)).map_err(lost)?;

        let client = Client::new(options, 0);
        let mut wire = Wire {
            client,
            socket,
            held: Vec::new(),
            buffer: vec![0; READ_BYTES],
            start: Instant::now(),
        };

        let mut open = false;
        while !open {
            if wire.start.elapsed() > TIMEOUT {
                return Err(Broken::Lost("no open after a minute".into()));
            }
            wire.turn(Duration::from_secs(1), |_, event| {
                if let Event::Opened(frame) = event {
                    open = true;
                    opened(&frame);
                }
                Ok(())
            })?;
        }

        let session = wire
            .client
            .begin(0)
            .map_err(|error| Broken::Refused(error.to_string()))?;
        Ok((wire, session))
    }

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Writes pending output, waits at most `timeout` for input, and passes the resulting events to `on`. An
    /// unrequested end of a link, a session or the connection is an error.
    pub fn turn(
        &mut self,
        timeout: Duration,
        mut on: impl FnMut(&mut Client, Event<'_>) -> Result<(), Broken>,
    ) -> Result<(), Broken> {
        self.write()?;
        self.socket
            .set_read_timeout(Some(timeout.max(Duration::from_millis(1))))
            .map_err(lost)?;

        let read = match self.socket.read(&mut self.buffer) {
            Ok(0) => return Err(Broken::Lost("the broker closed the socket".into())),
            Ok(read) => read,
            Err(e)
                if matches!(
                    e.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                ) =>
            {
                let now_ms = self.now_ms();
                return self.client.on_tick(now_ms).map_err(failed);
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => return Ok(()),
            Err(e) => return Err(lost(e)),
        };

        let now_ms = self.now_ms();
        let Wire {
            client,
            held,
            buffer,
            ..
        } = self;

        let mut input = Input {
            partial: held,
            fresh: &buffer[..read],
        };
        let mut end = Ok(());

        while let Some(event) = client.next(&mut input, now_ms).map_err(failed)? {
            let done = match event {
                Event::LinkLost(link) => Err(Broken::Refused(format!(
                    "link {}: {}",
                    link.token, link.reason
                ))),
                Event::SessionLost { reason, .. } => {
                    Err(Broken::Refused(format!("session: {reason}")))
                }
                Event::Closed { reason } => Err(Broken::Closed {
                    condition: reason.condition().map(str::to_string),
                    why: reason.to_string(),
                }),
                event => on(client, event),
            };

            // Prefer the error of a closed connection to those of the links that ended with it.
            if let Err(broken) = done
                && (end.is_ok() || matches!(broken, Broken::Closed { .. }))
            {
                end = Err(broken);
            }
        }
        end
    }

    /// Writes all pending output.
    pub fn write(&mut self) -> Result<(), Broken> {
        let now_ms = self.now_ms();
        self.client.flush(now_ms);
        while self.client.output_len() > 0 {
            let chunks: Vec<IoSlice<'_>> =
                self.client.output().take(64).map(IoSlice::new).collect();
            match self.socket.write_vectored(&chunks) {
                Ok(written) => self.client.written(written),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                // The broker's last frames can still be read, so this is not an error yet.
                Err(e) if e.kind() == io::ErrorKind::BrokenPipe => break,
                Err(e) => return Err(lost(e)),
            }
        }
        Ok(())
    }

    /// Closes the connection gracefully. Returns when the broker has replied, so all earlier frames have taken effect.
    pub fn close(mut self) -> Result<(), Broken> {
        let now_ms = self.now_ms();
        self.client
            .close(now_ms)
            .map_err(|error| Broken::Refused(error.to_string()))?;

        let until = Instant::now() + TIMEOUT;
        while Instant::now() < until {
            match self.turn(Duration::from_secs(1), |_, _| Ok(())) {
                Err(Broken::Closed {
                    condition: None, ..
                }) => return Ok(()),
                Err(Broken::Refused(_)) | Ok(()) => {}
                Err(broken) => return Err(broken),
            }
        }
        Err(Broken::Lost("no answer to close".into()))
    }
}

pub(crate) fn misuse(misuse: Misuse) -> Broken {
    Broken::Refused(misuse.to_string())
}

fn lost(error: io::Error) -> Broken {
    Broken::Lost(error.to_string())
}

fn failed(failure: Failure) -> Broken {
    Broken::Refused(failure.to_string())
}
