//! Reading a body while it arrives.

use crate::shared::{Shared, Waiter};
use crate::{Error, ErrorKind, Result};
use bytes::Bytes;
use packhorse_client_core::message::DataDecoder;
use packhorse_client_core::session::DeliveryKey;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, ReadBuf};

/// Reads the body of a [`Delivery`](crate::Delivery).
///
/// A streamed body can be read once, and must be read before a commit. Its I/O errors wrap an
/// [`Error`], which is [`Stale`](ErrorKind::Stale) after a rollback or a lost connection.
///
/// ```
/// # use packhorse_client::{ConsumerOptions, Message};
/// # use tokio::io::AsyncReadExt;
/// # packhorse_client_tests::example(async |url| {
/// # let session = packhorse_client::connect(url).await?.session().await?;
/// let source = tokio::io::repeat(7).take(2_000_000);
/// session.producer("files").await?.send_stream(Message::default(), source, Some(2_000_000)).await?;
///
/// let files = session.consumer_with("files", ConsumerOptions::new().stream_above(1 << 20)).await?;
/// let mut file = files.receive().await?;
/// assert_eq!(tokio::io::copy(&mut file.body_reader(), &mut tokio::io::sink()).await.unwrap(), 2_000_000);
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct BodyReader<'a> {
    pub(crate) whole: &'a [u8],
    pub(crate) stream: Option<&'a mut StreamedBody>,
}

impl AsyncRead for BodyReader<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match &mut self.stream {
            Some(stream) => stream.poll_read(cx, out).map_err(io::Error::other),
            None => Pin::new(&mut self.whole).poll_read(cx, out),
        }
    }
}

/// The part of a streamed body that the application has not read.
#[derive(Debug)]
pub(crate) struct StreamedBody {
    shared: Shared,
    key: DeliveryKey,
    waiter: Waiter,
    decoder: DataDecoder,
    undecoded: Bytes,
}

impl StreamedBody {
    pub(crate) fn new(shared: &Shared, key: DeliveryKey, undecoded: Bytes) -> StreamedBody {
        StreamedBody {
            shared: shared.clone(),
            key,
            waiter: Waiter::default(),
            decoder: DataDecoder::default(),
            undecoded,
        }
    }

    fn poll_read(&mut self, cx: &Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let malformed = |why| Error::new(ErrorKind::Decode, format!("malformed message: {why}"));
        loop {
            let data = self
                .decoder
                .decode(&mut self.undecoded, out.remaining())
                .map_err(malformed)?;
            if !data.is_empty() || out.remaining() == 0 {
                out.put_slice(&data);
                return Poll::Ready(Ok(()));
            }

            let next_chunk = self
                .waiter
                .poll(&self.shared, self.key.consumer(), cx, |state| {
                    state.machine.poll_body(self.key)
                });
            match ready!(next_chunk)? {
                Some(chunk) => self.undecoded = chunk,
                None => return Poll::Ready(self.decoder.finish().map_err(malformed)),
            }
        }
    }
}

impl Drop for StreamedBody {
    fn drop(&mut self) {
        self.shared
            .with(|state| state.machine.discard_body(self.key));
    }
}
