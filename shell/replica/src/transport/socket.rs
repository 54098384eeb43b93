//! A socket whose failure can be awaited while nobody reads it.
//!
//! A relay stops reading while the broker blocks its client, and must notice a reset nevertheless.

use socket2::SockRef;
use std::io::{self, ErrorKind, Read};
use std::net::Shutdown;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// All clones use the same descriptor.
#[derive(Clone)]
pub(crate) struct SharedSocket(Arc<Shared>);

struct Shared {
    stream: TcpStream,
    /// A write takes the socket's error, and no event may announce it then.
    write_failed: Notify,
}

impl SharedSocket {
    pub(crate) fn new(stream: TcpStream) -> SharedSocket {
        SharedSocket(Arc::new(Shared {
            stream,
            write_failed: Notify::new(),
        }))
    }

    /// Makes the close a reset, which reaches a peer that is not reading and leaves no port in
    /// TIME_WAIT.
    pub(crate) fn reset_on_close(&self) {
        // This fails only for a connection that has ended already.
        let _ = SockRef::from(&self.0.stream).set_linger(Some(Duration::ZERO));
    }

    /// Returns once the connection is reset or has timed out.
    pub(crate) async fn await_failure(&self) {
        tokio::select! {
            _ = self.0.stream.ready(Interest::ERROR) => {}
            () = self.0.write_failed.notified() => {}
        }
    }
}

impl AsyncRead for SharedSocket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = &self.0.stream;
        loop {
            ready!(stream.poll_read_ready(cx))?;

            let space = buffer.initialize_unfilled();
            let mut received = None;
            let result = stream.try_io(Interest::READABLE, || {
                let length = (&*SockRef::from(stream)).read(space)?;
                received = Some(length);

                // A short read has drained the socket. Saying so saves the next system call.
                if (1..space.len()).contains(&length) {
                    return Err(ErrorKind::WouldBlock.into());
                }
                Ok(())
            });

            match (received, result) {
                (Some(length), _) => {
                    buffer.advance(length);
                    return Poll::Ready(Ok(()));
                }
                (None, Err(error)) if error.kind() != ErrorKind::WouldBlock => {
                    return Poll::Ready(Err(error));
                }
                (None, _) => {}
            }
        }
    }
}

impl AsyncWrite for SharedSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.0.stream.poll_write_ready(cx))?;

            match self.0.stream.try_write_vectored(slices) {
                Ok(length) => return Poll::Ready(Ok(length)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => {
                    self.0.write_failed.notify_one();
                    return Poll::Ready(Err(error));
                }
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(SockRef::from(&self.0.stream).shutdown(Shutdown::Write))
    }
}
