//! How other threads reach a shard: a vector under a lock, with one wake-up per batch.

use crate::Admission;
use crate::connection::Socket;
use mio::unix::SourceFd;
use mio::{Interest, Poll, Waker};
use packhorse_broker::{Command, Mail, Security};
use packhorse_model::{ConnectionId, ShardId};
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// A message to a shard's reactor.
pub enum Post {
    /// Serve these listeners (shard 0).
    Listen(Vec<crate::Listener>),
    /// A new connection for this shard.
    Accepted(Box<Accepted>),
    /// The result of an outgoing connection that this shard asked for.
    Dialed(Box<crate::dial::Dialed>),
    /// Mail from another shard.
    Mail(Box<Mail>),
    /// A command of an operator.
    Admin {
        /// Unique in the process.
        id: u64,
        /// The command.
        command: Command,
    },
    /// Close the listeners, and begin a graceful shutdown.
    Stop,
    /// All shards have stopped: end the loop as soon as the last bytes are out.
    Exit,
}

/// A fresh connection on its way to its shard.
pub struct Accepted {
    pub(crate) connection: ConnectionId,
    pub(crate) socket: Socket,
    /// The result of the handshakes, if there were any.
    pub(crate) security: Option<Security>,
}

/// A shard's mailbox.
pub struct Mailbox {
    posts: Mutex<Vec<Post>>,
    waker: Waker,
    /// Whether a wake-up is pending, in which case another needs no system call.
    woken: AtomicBool,
    turns: AtomicU64,
}

impl Mailbox {
    /// Adds a post, and wakes the shard.
    pub fn post(&self, post: Post) {
        self.lock().push(post);
        self.wake();
    }

    /// Adds all of `posts` in their order, emptying the vector, and wakes the shard.
    pub fn post_all(&self, posts: &mut Vec<Post>) {
        self.lock().append(posts);
        self.wake();
    }

    /// Makes the shard run a turn, for example because the store has results for it.
    pub fn wake(&self) {
        if !self.woken.swap(true, Ordering::AcqRel) {
            // This fails only if the waker's counter overflows, and then the reactor is already
            // awake.
            let _ = self.waker.wake();
        }
    }

    /// Returns how many turns the shard has begun.
    pub fn turns(&self) -> u64 {
        self.turns.load(Ordering::Relaxed)
    }

    /// Swaps all posts into `empty`. The flag is cleared first, so that any later post wakes the
    /// shard again.
    pub(crate) fn take(&self, empty: &mut Vec<Post>) {
        debug_assert!(empty.is_empty());
        self.turns.fetch_add(1, Ordering::Relaxed);
        self.woken.store(false, Ordering::Release);
        std::mem::swap(&mut *self.lock(), empty);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Post>> {
        self.posts
            .lock()
            .expect("no panic under this lock: a panic ends the process")
    }
}

/// A shard's poll and mailbox. They are created before the shard, so that the store can wake it.
pub struct Door {
    pub(crate) shard: ShardId,
    pub(crate) poll: Poll,
    pub(crate) admission: Admission,
}

impl Door {
    /// Returns what a [`Handshaker`](crate::Handshaker) needs in order to pass connections to the
    /// shards.
    pub fn admission(&self) -> Admission {
        self.admission.clone()
    }

    /// Makes the shard run a turn whenever a descriptor becomes readable.
    pub fn watch(&self, descriptor: RawFd) -> io::Result<()> {
        self.poll.registry().register(
            &mut SourceFd(&descriptor),
            crate::reactor::WAKER,
            Interest::READABLE,
        )
    }

    /// The mailboxes of all shards, in their order.
    pub fn mailboxes(&self) -> Arc<[Arc<Mailbox>]> {
        Arc::clone(&self.admission.mailboxes)
    }
}

/// Creates a [`Door`] for each shard.
pub fn doors(shards: u16) -> io::Result<Vec<Door>> {
    let mut polls = Vec::new();
    let mut mailboxes = Vec::new();
    for _ in 0..shards {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), crate::reactor::WAKER)?;
        mailboxes.push(Arc::new(Mailbox {
            posts: Mutex::default(),
            waker,
            woken: false.into(),
            turns: 0.into(),
        }));
        polls.push(poll);
    }

    let admission = Admission::new(mailboxes.into());
    let door = |(shard, poll)| Door {
        shard: ShardId(shard),
        poll,
        admission: admission.clone(),
    };
    Ok((0..shards).zip(polls).map(door).collect())
}
