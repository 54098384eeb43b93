//! How other threads reach a shard: a vector under a lock, with one wake-up per batch.

use crate::Admission;
use crate::connection::{Connection, Socket};
use mio::unix::SourceFd;
use mio::{Interest, Poll, Waker};
use packhorse_broker::{Command, Mail, Security};
use packhorse_model::{ConnectionId, ShardId};
use std::io;
use std::os::fd::RawFd;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The shard is running, and will look at its mailbox's state before it sleeps.
const AWAKE: u8 = 0;
/// The shard waits in its poll, or is about to. Only then does a wake-up need a system call.
const ASLEEP: u8 = 1;
/// A turn is due.
const WOKEN: u8 = 2;

/// A message to a shard's reactor.
pub enum Post {
    /// Serve these listeners (shard 0).
    Listen(Vec<crate::Listener>),
    /// A new connection for this shard.
    Accepted(Box<Accepted>),
    /// The result of an outgoing connection that this shard asked for.
    Dialed(Box<crate::dial::Dialed>),
    /// The socket of a connection that has moved to this shard.
    Moved(Box<Moved>),
    /// A client that another member of a replica set relays (the handshake thread).
    Relayed(Box<crate::Relayed>),
    /// The pipe of this connection may have input or room.
    Ready(u64),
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

/// A socket that follows its connection to another shard, with the state of its transport.
pub struct Moved {
    pub(crate) id: u64,
    pub(crate) connection: io::Result<Connection>,
}

/// A shard's mailbox.
pub struct Mailbox {
    posts: Mutex<Vec<Post>>,
    waker: Waker,
    /// [`AWAKE`], [`ASLEEP`] or [`WOKEN`].
    state: AtomicU8,
    turns: AtomicU64,
}

impl Mailbox {
    /// Creates the mailbox of the thread that waits in `poll`.
    pub(crate) fn new(poll: &Poll) -> io::Result<Arc<Mailbox>> {
        Ok(Arc::new(Mailbox {
            posts: Mutex::default(),
            waker: Waker::new(poll.registry(), crate::reactor::WAKER)?,
            state: AWAKE.into(),
            turns: 0.into(),
        }))
    }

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
        if self.state.swap(WOKEN, Ordering::AcqRel) == ASLEEP {
            // This fails only if the waker's counter overflows, and then the reactor is already
            // awake.
            let _ = self.waker.wake();
        }
    }

    /// Returns how many turns the shard has begun.
    pub fn turns(&self) -> u64 {
        self.turns.load(Ordering::Relaxed)
    }

    /// Announces that the shard will sleep. Returns false if a turn is due instead.
    #[inline]
    pub(crate) fn try_sleep(&self) -> bool {
        let previous = self.state.fetch_max(ASLEEP, Ordering::AcqRel);
        previous != WOKEN
    }

    /// Swaps all posts into `empty`. The state is reset first, so that any later post causes
    /// another turn.
    #[inline]
    pub(crate) fn take(&self, empty: &mut Vec<Post>) {
        debug_assert!(empty.is_empty());
        // Only the shard writes this counter.
        self.turns.store(self.turns() + 1, Ordering::Relaxed);

        if self.state.swap(AWAKE, Ordering::AcqRel) == WOKEN {
            std::mem::swap(&mut *self.lock(), empty);
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Vec<Post>> {
        self.posts
            .lock()
            .expect("no panic under this lock: a panic ends the process")
    }
}

/// A shard's poll and mailbox. They are created before the shard, so that the store can wake it.
pub struct ShardPoll {
    pub(crate) shard: ShardId,
    pub(crate) poll: Poll,
    pub(crate) admission: Admission,
}

impl ShardPoll {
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

/// Creates a [`ShardPoll`] for each shard.
pub fn shard_polls(shards: u16) -> io::Result<Vec<ShardPoll>> {
    let mut polls = Vec::new();
    let mut mailboxes = Vec::new();
    for _ in 0..shards {
        let poll = Poll::new()?;
        mailboxes.push(Mailbox::new(&poll)?);
        polls.push(poll);
    }

    let admission = Admission::new(mailboxes.into());
    let shard_poll = |(shard, poll)| ShardPoll {
        shard: ShardId(shard),
        poll,
        admission: admission.clone(),
    };
    Ok((0..shards).zip(polls).map(shard_poll).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn has_event(shard_poll: &mut ShardPoll) -> bool {
        let mut events = mio::Events::with_capacity(1);
        shard_poll
            .poll
            .poll(&mut events, Some(Duration::ZERO))
            .unwrap();
        !events.is_empty()
    }

    #[test]
    fn a_post_keeps_a_running_shard_awake_and_wakes_a_sleeping_one() {
        let mut shard_poll = shard_polls(1).unwrap().remove(0);
        let mailbox = Arc::clone(&shard_poll.mailboxes()[0]);
        let mut posts = Vec::new();

        mailbox.post(Post::Stop);
        assert!(!has_event(&mut shard_poll));
        assert!(!mailbox.try_sleep());
        mailbox.take(&mut posts);
        assert_eq!(posts.len(), 1);

        assert!(mailbox.try_sleep());
        mailbox.post(Post::Exit);
        assert!(has_event(&mut shard_poll));
    }
}
