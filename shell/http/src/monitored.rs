//! A stream that logs when its first bytes belong to another protocol, and fails when its peer
//! stops reading.
//!
//! Reading needs no time limit here: hyper has one for headers, and the API one for whole requests.

use packhorse_broker::Greeting;
use packhorse_model::SortedMap;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// What a stream should carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Layer {
    Http,
    Tls,
    HttpInTls,
}

pub(crate) struct Monitored<S> {
    stream: S,
    /// Set until the first read.
    expected: Option<(Layer, SocketAddr)>,
    /// How long a write may wait. Within TLS there is no limit, because the socket below has one.
    stall_limit: Option<Duration>,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<S> Monitored<S> {
    pub(crate) fn new(
        stream: S,
        layer: Layer,
        peer: SocketAddr,
        stall_limit: Option<Duration>,
    ) -> Monitored<S> {
        Monitored {
            stream,
            expected: Some((layer, peer)),
            stall_limit,
            stalled: None,
        }
    }

    /// Passes on the result of a write. A pending write starts the timer, and any other stops it.
    fn limit_stall(
        &mut self,
        cx: &mut Context<'_>,
        wrote: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        if wrote.is_ready() {
            self.stalled = None;
            return wrote;
        }
        let Some(limit) = self.stall_limit else {
            return Poll::Pending;
        };

        let timer = self.stalled.get_or_insert_with(|| Box::pin(sleep(limit)));
        ready!(timer.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(
            io::ErrorKind::TimedOut,
            "the peer does not read",
        )))
    }
}

/// Warns if the first bytes belong to another protocol, at most once per second for each protocol
/// and layer.
fn check_greeting(bytes: &[u8], layer: Layer, peer: SocketAddr) {
    static LAST_SECOND: Mutex<SortedMap<(Layer, Greeting), i64>> = Mutex::new(SortedMap::new());
    let expected = if layer == Layer::Tls {
        Greeting::Tls
    } else {
        Greeting::Http
    };
    let Some(greeting) = Greeting::detect(bytes).filter(|greeting| *greeting != expected) else {
        return;
    };

    let second = crate::node::wall_ms() / 1000;
    let last_logged = LAST_SECOND
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .insert((layer, greeting), second);
    if last_logged != Some(second) {
        let served = if layer == Layer::Http {
            "HTTP"
        } else {
            "HTTPS"
        };
        tracing::warn!("connection from {peer}: {}", greeting.explain(served));
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Monitored<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        if let Some((layer, peer)) = self.expected.take() {
            check_greeting(&buf.filled()[start..], layer, peer);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Monitored<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.limit_stall(cx, wrote)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.limit_stall(cx, wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;

    #[tokio::test]
    async fn a_peer_that_does_not_read_is_given_up() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (silent, accepted) = tokio::join!(
            TcpStream::connect(listener.local_addr().unwrap()),
            listener.accept()
        );
        let (stream, peer) = accepted.unwrap();
        let mut stream = Monitored::new(stream, Layer::Http, peer, Some(Duration::from_millis(20)));
        let megabyte = vec![0; 1 << 20];
        let error = loop {
            if let Err(error) = stream.write_all(&megabyte).await {
                break error;
            }
        };

        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        drop(silent);
    }
}
