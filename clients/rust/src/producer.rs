//! The handle of a producer.

use crate::message::put_data_prefix;
use crate::session::Link;
use crate::{Confirm, Error, ErrorKind, Message, ProducerStatus, Result};
use bytes::Bytes;
use packhorse_client_core::message::write_data;
use packhorse_client_core::session::Outgoing;
use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Size of one read from the source of a streamed body.
const CHUNK_BYTES: u64 = 256 << 10;

/// Sends messages to one address, in the order of the calls.
///
/// Unconfirmed messages are resent after a reconnect. The same Packhorse broker stores them once;
/// any other gets them [flagged](Message::is_possible_duplicate).
#[derive(Clone, Debug)]
pub struct Producer(pub(crate) Arc<Link>);

impl Producer {
    /// Sends a message and waits until the broker has confirmed it. If this is cancelled, the
    /// message may still be sent.
    ///
    /// In a transaction, success is provisional until the commit.
    ///
    /// # Errors
    /// * [`InDoubt`](ErrorKind::InDoubt) if the broker may have the message. After any other error
    ///   it does not.
    /// * The broker's refusal, such as [`ResourceLimit`](ErrorKind::ResourceLimit) or
    ///   [`TooLarge`](ErrorKind::TooLarge).
    /// * [`Timeout`](ErrorKind::Timeout) after
    ///   [`send_timeout`](crate::ProducerOptions::send_timeout).
    /// * [`Unsupported`](ErrorKind::Unsupported) for a delay that the broker would ignore.
    pub async fn send(&self, message: impl Into<Message>) -> Result<()> {
        self.send_pipelined(message).await?.await
    }

    /// Queues a message and returns the future of its confirm, which has the errors of
    /// [`Producer::send`].
    ///
    /// Waits only while the [buffer](crate::ProducerOptions::buffer_bytes) is full or the session
    /// commits or rolls back. If this is cancelled, the message is not sent. In a transaction the
    /// confirm can be dropped, because a failed send fails the commit.
    ///
    /// ```
    /// # packhorse_client_tests::example(async |url| {
    /// # let producer = packhorse_client::connect(url).await?.session().await?.producer("orders").await?;
    /// let first = producer.send_pipelined("first").await?;
    /// let second = producer.send_pipelined("second").await?;
    /// first.await?;
    /// second.await
    /// # });
    /// ```
    pub async fn send_pipelined(&self, message: impl Into<Message>) -> Result<Confirm> {
        self.queue(message.into().into_outgoing()).await
    }

    async fn queue(&self, mut message: Outgoing) -> Result<Confirm> {
        let link = &self.0.owned;
        tokio::task::coop::consume_budget().await;
        link.until(|state| {
            let ticket = state.next_ticket();
            state
                .machine
                .poll_send(link.key, &mut message, ticket)
                .map_ok(|()| link.shared.issue_ticket(state))
        })
        .await
    }

    /// Sends messages pipelined, and waits until all are confirmed.
    ///
    /// # Errors
    /// The first error, as for [`Producer::send`]. Unless the session is transacted, other messages
    /// may have been stored; a retryable error is then reported as [`InDoubt`](ErrorKind::InDoubt).
    pub async fn send_all(&self, messages: impl IntoIterator<Item: Into<Message>>) -> Result<()> {
        let mut pending = VecDeque::new();
        let mut queued = 0_u64;
        let send = async {
            for message in messages {
                pending.push_back(self.send_pipelined(message).await?);
                queued += 1;
                while let Some(confirm) = pending.pop_front_if(|confirm| confirm.is_done()) {
                    confirm.await?;
                }
            }

            for confirm in pending {
                confirm.await?;
            }
            Ok::<(), Error>(())
        };

        match send.await {
            Err(error)
                if error.is_retry_safe() && queued > 0 && !self.0.session.is_transactional() =>
            {
                Err(error.context(
                    ErrorKind::InDoubt,
                    "some of the messages may have been stored",
                ))
            }
            result => result,
        }
    }

    /// Sends `message` with a binary body that is read from `source` as it is sent, and waits for
    /// the confirm.
    ///
    /// Give the `length` in bytes if it is known. Otherwise, and from 4 GiB on, the body is sent as
    /// many AMQP data sections, of which JMS clients read only one. Cancelling before the end of
    /// `source` aborts the message.
    ///
    /// # Errors
    /// As [`Producer::send`]; [`Io`](ErrorKind::Io) if `source` fails or does not have that length;
    /// and [`ConnectionLost`](ErrorKind::ConnectionLost), because a streamed message cannot be
    /// resent.
    pub async fn send_stream(
        &self,
        message: Message,
        source: impl AsyncRead,
        length: Option<u64>,
    ) -> Result<()> {
        // The body is one data section if its length is known and fits into one.
        let section_length = length.and_then(|length| u32::try_from(length).ok());
        let mut head = message.into_head(|out| {
            if let Some(length) = section_length {
                put_data_prefix(out, length);
            }
        });
        head.is_streamed = true;
        let mut upload = Upload {
            link: &self.0,
            confirm: self.queue(head).await?,
        };

        let mut source = pin!(source);
        let mut total = 0;
        let unreadable =
            |error: io::Error| Error::new(ErrorKind::Io, format!("cannot read the body: {error}"));
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
            let count = source
                .as_mut()
                .take(CHUNK_BYTES)
                .read_to_end(&mut chunk)
                .await
                .map_err(unreadable)? as u64;
            let is_last = count < CHUNK_BYTES;
            total += count;
            if let Some(length) = length
                && (total > length || (is_last && total < length))
            {
                return Err(Error::new(
                    ErrorKind::Io,
                    format!("the body must have {length} bytes, but {total} were read"),
                ));
            }

            let is_section_per_chunk = section_length.is_none();
            if is_section_per_chunk {
                let data = std::mem::take(&mut chunk);
                write_data(&mut chunk, &data);
            }
            let is_pending = upload.write(chunk.into(), is_last).await;
            if !is_pending || is_last {
                return (&mut upload.confirm).await;
            }
        }
    }

    /// Returns the credit and the number of pending messages.
    pub fn status(&self) -> ProducerStatus {
        let link = &self.0.owned;
        link.shared
            .with(|state| state.machine.producer_status(link.key))
    }

    /// Waits for the pending sends, whose results go to their confirms, and closes the producer.
    pub async fn close(&self) -> Result<()> {
        self.0.owned.close().await
    }
}

/// A streamed message, which is aborted if this is dropped before its last chunk.
struct Upload<'a> {
    link: &'a Link,
    confirm: Confirm,
}

impl Upload<'_> {
    /// Hands the next chunk to the producer. Returns false if the send has already finished.
    async fn write(&self, chunk: Bytes, is_last: bool) -> bool {
        let link = &self.link.owned;
        link.until(|state| {
            state
                .machine
                .poll_upload(link.key, self.confirm.ticket(), &chunk, is_last)
        })
        .await
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        let link = &self.link.owned;
        link.shared
            .with(|state| state.machine.abort_upload(link.key, self.confirm.ticket()));
    }
}
