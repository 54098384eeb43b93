//! Connects a client of `packhorse-workload` to a real socket and the real clock.

use super::clock::now_ns;
use packhorse_workload::client::{Around, Lost, Person};
use rustix::event::{PollFd, PollFlags};
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};

const BUFFER_BYTES: usize = 256 << 10;

/// A client's non-blocking socket, if it has one, and its buffers.
#[derive(Default)]
pub(crate) struct Socket {
    stream: Option<TcpStream>,
    input: Vec<u8>,
    output: Vec<u8>,
}

fn read_clock(around: &mut Around<'_>) {
    around.now_us = now_ns() / 1000;
    around.books.set_now(around.now_us);
}

impl Socket {
    /// Returns whether the connection was made.
    pub(crate) fn connect(&mut self, to: SocketAddr) -> bool {
        let configure = |stream: TcpStream| {
            stream
                .set_nodelay(true)
                .and(stream.set_nonblocking(true))
                .map(|()| stream)
        };
        self.stream = TcpStream::connect(to).and_then(configure).ok();
        self.input.resize(BUFFER_BYTES, 0);
        self.stream.is_some()
    }

    /// Returns the events that the client waits for.
    pub(crate) fn interest(&self, person: &Person, now_us: u64) -> Option<PollFd<'_>> {
        let mut events = PollFlags::empty();
        events.set(PollFlags::IN, person.asleep_until <= now_us);
        events.set(
            PollFlags::OUT,
            !self.output.is_empty() || person.has_output(),
        );
        Some(PollFd::new(self.stream.as_ref()?, events))
    }

    /// Passes all available input to the client. Then lets it act at a time at which no input was left, which is what a
    /// tick in the history means.
    pub(crate) fn read_and_act(
        &mut self,
        person: &mut Person,
        around: &mut Around<'_>,
    ) -> Result<(), Lost> {
        loop {
            read_clock(around);
            let Some(stream) = self
                .stream
                .as_mut()
                .filter(|_| person.asleep_until <= around.now_us)
            else {
                break;
            };

            match stream.read(&mut self.input) {
                Ok(0) => return Err("the broker has closed the socket".into()),
                Ok(length) => {
                    read_clock(around);
                    person.receive(&self.input[..length], around)?;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        person.act(around)
    }

    /// Writes the client's output. Returns false if the socket must be closed.
    pub(crate) fn write(&mut self, person: &mut Person) -> bool {
        let Some(stream) = &mut self.stream else {
            return true;
        };

        if self.output.is_empty() {
            person.take_output(&mut self.output, BUFFER_BYTES);
        }
        if !self.output.is_empty() {
            match stream.write(&self.output) {
                Ok(length) => drop(self.output.drain(..length)),
                Err(error) => {
                    return matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted);
                }
            }
        }
        !(self.output.is_empty() && person.wants_close())
    }

    /// Closes the socket, and tells the client.
    pub(crate) fn close(&mut self, person: &mut Person, around: &mut Around<'_>) {
        self.stream = None;
        self.output.clear();
        read_clock(around);
        person.lost(around);
    }
}
