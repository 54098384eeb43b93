//! The connection between a relay and the leader's broker. It is in memory, so a relayed client takes
//! no more descriptors or ports than a direct one.

use futures_util::task::AtomicWaker;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::sync::Notify;

/// In each direction.
const CAPACITY_BYTES: usize = 128 << 10;

/// Why a client's input has ended other than by its own close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// The client's connection has failed.
    ClientFailed,
    /// The member that relays it is gone, which is not the client's fault.
    MemberLost,
    /// That member is shutting down, and still passes output on.
    MemberStopping,
}

#[derive(Default)]
pub(super) struct CutSignal {
    cut: OnceLock<Cut>,
    waker: AtomicWaker,
    closed: Notify,
}

impl CutSignal {
    /// Only the first call counts.
    pub(super) fn send(&self, cut: Cut) {
        self.cut.get_or_init(|| cut);
        self.waker.wake();
    }

    /// Returns once the broker has dropped its end.
    pub(super) async fn await_close(&self) {
        self.closed.notified().await;
    }
}

struct BrokerSignal(Arc<CutSignal>);

impl Drop for BrokerSignal {
    fn drop(&mut self) {
        self.0.closed.notify_one();
    }
}

/// The broker's end. It can be polled on any thread.
pub struct Pipe {
    stream: DuplexStream,
    signal: BrokerSignal,
}

/// Returns the broker's end, and the relay's.
pub(super) fn pipe() -> (Pipe, DuplexStream, Arc<CutSignal>) {
    let (stream, relay) = tokio::io::duplex(CAPACITY_BYTES);
    let signal = Arc::<CutSignal>::default();
    let pipe = Pipe {
        stream,
        signal: BrokerSignal(Arc::clone(&signal)),
    };
    (pipe, relay, signal)
}

impl Pipe {
    /// Reads the client's input. A length of 0 is its end.
    pub fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut buffer = ReadBuf::new(buffer);
        let read = Pin::new(&mut self.stream).poll_read(cx, &mut buffer);
        read.map_ok(|()| buffer.filled().len())
    }

    /// Writes output for the client.
    pub fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    /// Ends the output.
    pub fn shutdown(&mut self, cx: &mut Context<'_>) {
        // This neither waits nor fails.
        let _ = Pin::new(&mut self.stream).poll_shutdown(cx);
    }

    /// Returns why the input ends, also while earlier input is unread.
    pub fn poll_cut(&mut self, cx: &mut Context<'_>) -> Poll<Cut> {
        let signal = &self.signal.0;
        signal.waker.register(cx.waker());
        signal
            .cut
            .get()
            .map_or(Poll::Pending, |cut| Poll::Ready(*cut))
    }

    /// Returns the bytes alone.
    pub fn into_stream(self) -> DuplexStream {
        self.stream
    }
}
