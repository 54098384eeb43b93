//! Moves bytes between a stream and the state machine, and gives the machine its time.

use crate::shared::Shared;
use crate::transport::{Stream, io_error};
use crate::{Error, ErrorKind, Result};
use packhorse_client_core::Login;
use packhorse_client_core::session::Machine;
use std::future::poll_fn;
use std::io;
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::ReadBuf;
use tokio::time::{Instant, Sleep};

const READ_BYTES: usize = 128 << 10;
/// Output that is collected for one write.
const WRITE_BYTES: usize = 128 << 10;
/// Keeps far deadlines within the range of `Instant`.
const MAX_SLEEP_MS: u64 = 3_600_000;

/// A stream and its buffers.
pub(crate) struct Socket {
    stream: Stream,
    input: Vec<u8>,
    output: Vec<u8>,
    written: usize,
    wants_read: bool,
}

impl Socket {
    /// Reads from the stream into `input`. Returns the number of bytes, which is 0 if the stream is
    /// not ready or the machine wants no input.
    fn read(&mut self, cx: &mut Context<'_>) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(&mut self.input);
        if self.wants_read {
            let is_ready = self.stream.as_mut().poll_read(cx, &mut buffer)?.is_ready();
            if is_ready && buffer.filled().is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(buffer.filled().len())
    }

    fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.output.len() {
            let unwritten = &self.output[self.written..];
            match ready!(self.stream.as_mut().poll_write(cx, unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }

        ready!(self.stream.as_mut().poll_flush(cx))?;
        self.output.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }

    /// Passes `count` bytes of input to the machine, and collects its output once the earlier
    /// output is written.
    fn exchange(&mut self, machine: &mut Machine, count: usize, now_ms: u64) -> Result<()> {
        machine.read(&self.input[..count], now_ms)?;
        machine.advance(now_ms)?;

        let is_writable = self.output.is_empty();
        while is_writable
            && machine.take_output(&mut self.output) > 0
            && self.output.len() < WRITE_BYTES
        {
            machine.advance(now_ms)?;
        }

        self.wants_read = machine.wants_read();
        Ok(())
    }
}

/// Why one round of [`Driver::serve`] has ended.
enum Served {
    GoalReached,
    TimerDue,
}

/// The clock and the timer of a connection's task.
pub(crate) struct Driver {
    pub(crate) shared: Shared,
    /// The zero of the machine's time.
    origin: Instant,
    timer: Pin<Box<Sleep>>,
    /// When `timer` fires, in the machine's time.
    timer_ms: u64,
}

impl Driver {
    pub(crate) fn new(shared: Shared) -> Driver {
        Driver {
            shared,
            origin: Instant::now(),
            timer: Box::pin(tokio::time::sleep(Duration::ZERO)),
            timer_ms: 0,
        }
    }

    fn now_ms(&self) -> u64 {
        self.origin.elapsed().as_millis() as u64
    }

    /// Runs `action`, and has this task woken by the next command or deadline. Fails once the
    /// machine has ended.
    fn step<T>(
        &mut self,
        cx: &mut Context<'_>,
        now_ms: u64,
        action: impl FnOnce(&mut Machine) -> Result<T>,
    ) -> Result<T> {
        let (result, deadline_ms) = self.shared.with(|state| {
            state.driver = Some(cx.waker().clone());
            let result = match state.machine.error() {
                Some(error) => Err(error.clone()),
                None => action(&mut state.machine),
            };
            let deadline_ms = state.machine.next_deadline().unwrap_or(u64::MAX);
            (result, deadline_ms.min(now_ms + MAX_SLEEP_MS))
        });

        // Traffic keeps postponing the deadline. Waking too early once is cheaper than moving the
        // timer each time.
        if deadline_ms < self.timer_ms || self.timer_ms <= now_ms {
            self.timer_ms = deadline_ms;
            self.timer
                .as_mut()
                .reset(self.origin + Duration::from_millis(deadline_ms));
        }
        if self.timer.as_mut().poll(cx).is_ready() {
            cx.waker().wake_by_ref();
        }
        result
    }

    /// Awaits `future` while serving the commands and timeouts that need no connection.
    pub(crate) async fn offline<T>(&mut self, future: impl Future<Output = T>) -> Result<T> {
        let mut future = pin!(future);
        poll_fn(|cx| {
            let now_ms = self.now_ms();
            self.step(cx, now_ms, |machine| machine.advance(now_ms))?;
            future.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    pub(crate) fn connect(&self, stream: Stream, login: Login, hostname: String) -> Socket {
        self.shared
            .with(|state| state.machine.connect(login, Some(hostname), self.now_ms()));
        Socket {
            stream,
            input: vec![0; READ_BYTES],
            output: Vec::new(),
            written: 0,
            wants_read: true,
        }
    }

    /// Serves the connection until the machine reaches `goal`, or the connection ends.
    pub(crate) async fn serve(
        &mut self,
        socket: &mut Socket,
        goal: fn(&Machine) -> bool,
    ) -> Result<()> {
        loop {
            let mut is_first_poll = true;
            let poll = |cx: &mut Context<'_>| {
                let now_ms = self.now_ms();
                let has_just_yielded = std::mem::take(&mut is_first_poll);
                if !has_just_yielded && self.timer_ms <= now_ms {
                    return Poll::Ready(Ok(Served::TimerDue));
                }
                self.poll_io(cx, socket, goal, now_ms)
                    .map_ok(|()| Served::GoalReached)
            };

            let served = poll_fn(poll).await?;
            match served {
                Served::GoalReached => return Ok(()),
                // The application may have blocked the runtime. Yielding lets the runtime poll the
                // socket, so that waiting input is read before a timeout is applied.
                Served::TimerDue => tokio::task::yield_now().await,
            }
        }
    }

    /// Reads, advances the machine and writes, until the machine reaches `goal` or the stream must
    /// be waited for.
    fn poll_io(
        &mut self,
        cx: &mut Context<'_>,
        socket: &mut Socket,
        goal: fn(&Machine) -> bool,
        now_ms: u64,
    ) -> Poll<Result<()>> {
        loop {
            let count = socket.read(cx).map_err(io_error)?;
            let was_blocked = !socket.output.is_empty() || !socket.wants_read;
            let is_at_goal = self.step(cx, now_ms, |machine| {
                socket.exchange(machine, count, now_ms)?;
                Ok(goal(machine))
            })?;
            if is_at_goal {
                return Poll::Ready(Ok(()));
            }

            let may_have_more = was_blocked || socket.output.len() >= WRITE_BYTES;
            let is_written = match socket.poll_write(cx) {
                // The broker's last confirms and its reason for closing may be unread. Reading
                // reports the end after them.
                Poll::Ready(Err(error))
                    if socket.wants_read
                        && matches!(error.kind(), BrokenPipe | ConnectionReset) =>
                {
                    false
                }
                poll => poll.map_err(io_error)?.is_ready(),
            };
            let can_continue = count > 0 || (is_written && may_have_more);
            if !can_continue {
                return Poll::Pending;
            }
        }
    }

    /// Writes a final `close` if the stream takes it at once, and drops the stream.
    pub(crate) fn hang_up(&self, mut socket: Socket) {
        let cx = &mut Context::from_waker(Waker::noop());
        self.shared
            .with(|state| state.machine.take_output(&mut socket.output));
        let _ = socket.poll_write(cx);
        let _ = socket.stream.as_mut().poll_shutdown(cx);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let error = Error::new(
            ErrorKind::ConnectionLost,
            "the connection's task has ended, usually with its runtime",
        );
        self.shared.with(|state| state.machine.fail(&error));
    }
}

#[cfg(test)]
mod tests {
    use crate::{ConnectOptions, ErrorKind};
    use tokio::io::{AsyncWriteExt, duplex, join};

    #[tokio::test]
    async fn input_is_still_read_after_a_write_has_failed() {
        let dial = |_, _| async {
            let (input, mut peer) = duplex(64);
            let (broken_output, _) = duplex(64);
            tokio::spawn(async move { peer.write_all(b"HTTP/1.1 400 Bad Request").await });
            Ok(join(input, broken_output))
        };
        let error = ConnectOptions::new("localhost")
            .unwrap()
            .dialer(dial)
            .connect()
            .await
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Protocol, "{error}");
    }
}
