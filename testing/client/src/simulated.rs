//! Serves byte streams from a simulated broker, on tokio's clock.

use packhorse_sim::{Interest, Standalone};
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::time::{Instant, sleep};

/// Bytes in flight per direction of a connection.
pub(crate) const PIPE_BYTES: usize = 64 << 10;

#[derive(Clone)]
pub(crate) struct Simulated(Rc<RefCell<Server>>);

struct Server {
    broker: Standalone,
    streams: Vec<(u64, DuplexStream)>,
    origin: Instant,
    task: Waker,
}

impl Simulated {
    /// Starts the broker in a local task.
    pub(crate) fn start(mut broker: Standalone) -> Simulated {
        broker.start(0);
        let server = Server {
            broker,
            streams: Vec::new(),
            origin: Instant::now(),
            task: Waker::noop().clone(),
        };
        let simulated = Simulated(Rc::new(server.into()));
        tokio::task::spawn_local(simulated.clone().serve());
        simulated
    }

    /// Calls `action` with the broker and its time.
    pub(crate) fn with<T>(&self, action: impl FnOnce(&mut Standalone, u64) -> T) -> T {
        let mut server = self.0.borrow_mut();
        let now_us = server.now_us();
        server.task.wake_by_ref();
        let result = action(&mut server.broker, now_us);
        server.write(&mut Context::from_waker(Waker::noop()));
        result
    }

    pub(crate) fn connect(&self) -> DuplexStream {
        let number = self.with(Standalone::accept);
        let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
        self.0.borrow_mut().streams.push((number, ours));
        theirs
    }

    async fn serve(self) {
        let mut timer = pin!(sleep(Duration::ZERO));
        let mut buffer = vec![0; PIPE_BYTES];
        let serve = poll_fn(|cx| {
            let mut server = self.0.borrow_mut();
            server.task = cx.waker().clone();
            server.exchange(cx, &mut buffer);

            // The paused clock advances only while every task sleeps, so even a turn that is due waits for a tick.
            let now_us = server.now_us();
            let at_us = server
                .broker
                .next_deadline()
                .unwrap_or(u64::MAX)
                .clamp(now_us + 1, now_us + 1_000_000);
            timer
                .as_mut()
                .reset(server.origin + Duration::from_micros(at_us));
            if timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
            Poll::Pending
        });
        tokio::task::coop::unconstrained(serve).await
    }
}

impl Server {
    fn now_us(&self) -> u64 {
        self.origin.elapsed().as_micros() as u64
    }

    fn exchange(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) {
        let now_us = self.now_us();
        self.broker.turn(now_us);
        self.write(cx);
        while let Some((number, count)) = self.read(cx, buffer) {
            self.broker.receive(number, &buffer[..count], now_us);
            self.write(cx);
        }
    }

    fn read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Option<(u64, usize)> {
        self.streams.iter_mut().find_map(|(number, stream)| {
            let is_wanted = self.broker.interest(*number) == Interest::Reading;
            let mut input = ReadBuf::new(buffer);
            (is_wanted && Pin::new(stream).poll_read(cx, &mut input).is_ready())
                .then(|| (*number, input.filled().len()))
        })
    }

    fn write(&mut self, cx: &mut Context<'_>) {
        self.streams.retain_mut(|(number, stream)| {
            self.broker.write(*number, |bytes| {
                match Pin::new(&mut *stream).poll_write(cx, bytes) {
                    Poll::Ready(result) => result.unwrap_or(bytes.len()),
                    Poll::Pending => 0,
                }
            });
            self.broker.interest(*number) != Interest::Closed
        });
    }
}
