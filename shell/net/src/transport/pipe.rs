//! The bytes of a client that another member of a replica set relays, in place of its socket.

use crate::mailbox::{Mailbox, Post};
use packhorse_broker::Lost;
use std::io::{self, ErrorKind, IoSlice};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

/// A byte stream without a descriptor. A call that is pending wakes the context when it can go on.
pub trait Pipe: Send {
    /// Reads input. A length of 0 is its end.
    fn poll_read(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>>;

    /// Writes output.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>>;

    /// Ends the output.
    fn shutdown(&mut self, cx: &mut Context<'_>);

    /// Returns why the input ends other than by the client's close, also while some is unread.
    fn poll_loss(&mut self, cx: &mut Context<'_>) -> Poll<Lost>;
}

/// Posts [`Post::Ready`] to the thread that has the connection.
struct Notifier {
    mailbox: Arc<Mailbox>,
    id: u64,
}

impl Wake for Notifier {
    fn wake(self: Arc<Self>) {
        self.mailbox.post(Post::Ready(self.id));
    }
}

/// A pipe with the calls of a non-blocking socket.
pub(super) struct Piped {
    pipe: Box<dyn Pipe>,
    waker: Waker,
    /// Input that was only looked at.
    peeked: Vec<u8>,
}

fn or_would_block<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    match poll {
        Poll::Ready(result) => result,
        Poll::Pending => Err(ErrorKind::WouldBlock.into()),
    }
}

impl Piped {
    pub(super) fn new(pipe: Box<dyn Pipe>) -> Piped {
        Piped {
            pipe,
            waker: Waker::noop().clone(),
            peeked: Vec::new(),
        }
    }

    /// Has readiness posted to `mailbox`, at first at once.
    pub(super) fn register(&mut self, mailbox: &Arc<Mailbox>, id: u64) {
        let mailbox = Arc::clone(mailbox);
        self.waker = Arc::new(Notifier { mailbox, id }).into();
        self.waker.wake_by_ref();
    }

    pub(super) fn peek(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut cx = Context::from_waker(&self.waker);
        while self.peeked.len() < buffer.len() {
            match or_would_block(self.pipe.poll_read(&mut cx, buffer)) {
                Ok(length @ 1..) => self.peeked.extend_from_slice(&buffer[..length]),
                Err(error) if self.peeked.is_empty() => return Err(error),
                _ => break,
            }
        }

        let length = self.peeked.len().min(buffer.len());
        buffer[..length].copy_from_slice(&self.peeked[..length]);
        Ok(length)
    }

    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.peeked.is_empty() {
            let mut cx = Context::from_waker(&self.waker);
            return or_would_block(self.pipe.poll_read(&mut cx, buffer));
        }

        let length = self.peeked.len().min(buffer.len());
        buffer[..length].copy_from_slice(&self.peeked[..length]);
        self.peeked.drain(..length);
        Ok(length)
    }

    pub(super) fn write(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut cx = Context::from_waker(&self.waker);
        or_would_block(self.pipe.poll_write(&mut cx, slices))
    }

    pub(super) fn shutdown(&mut self) {
        self.pipe.shutdown(&mut Context::from_waker(&self.waker));
    }

    pub(super) fn loss(&mut self) -> Option<Lost> {
        match self.pipe.poll_loss(&mut Context::from_waker(&self.waker)) {
            Poll::Ready(how) => Some(how),
            Poll::Pending => None,
        }
    }
}
