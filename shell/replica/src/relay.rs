//! Passes the clients of a follower to the leader, byte for byte. TLS ends at the leader.
//!
//! Each client has a connection of its own between the members, so a blocked one holds up no other.
//! `follower.rs` opens it, and `leader.rs` joins it with a [`Pipe`] to the broker. Relays have their own
//! thread, so that clients delay no heartbeat.

mod follower;
mod framing;
mod leader;
mod pacing;
mod pipe;

pub use follower::Relaying;
pub(crate) use follower::{open, relay_clients};
pub(crate) use leader::{Recipient, accept};
pub use leader::{Refusal, RelayedClient};
pub(crate) use pacing::Pacer;
pub use pipe::{Cut, Pipe};

use crate::lock;
use crate::members::MemberAddress;
use crate::transport::server;
use bytes::Bytes;
use packhorse_consensus::codec::Codec;
use packhorse_consensus::struct_codec;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot, watch};

/// The relays that a follower opens at once. With more, those of four followers could exceed the
/// leader's limit on handshakes, and evict each other and Raft's connections.
const MAX_OPENINGS: usize = server::MAX_HANDSHAKES / 5;
const BUFFER_BYTES: usize = 32 << 10;
/// How long one direction of a relay may go on after the broker has ended the other.
const LINGER: Duration = Duration::from_secs(10);
/// The scheme of the management API, whose relays are not framed.
const HTTP: &str = "http";

const ACCEPTED: u8 = 1;
const NOT_SERVING: u8 = 2;
const NO_SUCH_LISTENER: u8 = 3;
const TOO_MANY: u8 = 4;

/// A client's connection as the member that it has reached sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The client's address.
    pub peer: SocketAddr,
    /// The address that it has connected to.
    pub local: SocketAddr,
    /// The member has ended the client's TLS, as it does for the management API.
    pub is_encrypted: bool,
}

/// The first message of a relay.
pub(crate) struct Header {
    /// The name of the member that relays.
    member: String,
    /// The kind of listener, such as `amqps`.
    scheme: String,
    peer: String,
    local: String,
    is_encrypted: bool,
}
struct_codec!(Header {
    member,
    scheme,
    peer,
    local,
    is_encrypted
});

impl Header {
    fn origin(&self) -> Option<Origin> {
        Some(Origin {
            peer: self.peer.parse().ok()?,
            local: self.local.parse().ok()?,
            is_encrypted: self.is_encrypted,
        })
    }
}

/// The member that serves clients.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Target {
    pub(crate) member: MemberAddress,
    pub(crate) term: u64,
}

pub(crate) struct Relays {
    pub(crate) runtime: Handle,
    /// Dropping it ends the thread and all relays.
    stop: Mutex<Option<oneshot::Sender<()>>>,
    /// A relay takes two at a follower, and one at the leader.
    descriptors: Arc<Semaphore>,
    openings: Semaphore,
    target: watch::Sender<Option<Target>>,
    /// The number of this member's clients that are passed to a leader.
    pub(crate) client_count: AtomicUsize,
    /// Takes the relayed clients, once this member serves.
    pub(crate) recipient: OnceLock<Recipient>,
    /// The members that have stopped answering.
    silent: watch::Sender<BTreeSet<String>>,
    /// The members that are shutting down.
    stopping: watch::Sender<BTreeSet<String>>,
}

fn set_listed(names: &watch::Sender<BTreeSet<String>>, name: &str, is_listed: bool) {
    names.send_if_modified(|names| {
        if is_listed {
            names.insert(name.into())
        } else {
            names.remove(name)
        }
    });
}

/// Waits until a member becomes listed. One that is listed already has to leave the list first, because
/// its new relay shows that it runs.
async fn await_listing(names: &watch::Sender<BTreeSet<String>>, name: &str) {
    let mut names = names.subscribe();
    let _ = names.wait_for(|names| !names.contains(name)).await;
    let _ = names.wait_for(|names| names.contains(name)).await;
}

impl Relays {
    pub(crate) fn start(descriptors: usize) -> io::Result<Relays> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .enable_time()
            .build()?;
        let handle = runtime.handle().clone();

        let (stop, stopped) = oneshot::channel::<()>();
        std::thread::Builder::new()
            .name("replica-relay".into())
            .spawn(move || {
                let _ = runtime.block_on(stopped);
                runtime.shutdown_background();
            })?;

        Ok(Relays {
            runtime: handle,
            stop: Mutex::new(Some(stop)),
            descriptors: Arc::new(Semaphore::new(descriptors)),
            openings: Semaphore::new(MAX_OPENINGS),
            target: watch::Sender::default(),
            client_count: AtomicUsize::new(0),
            recipient: OnceLock::new(),
            silent: watch::Sender::default(),
            stopping: watch::Sender::default(),
        })
    }

    pub(crate) fn stop(&self) {
        lock(&self.stop).take();
    }

    /// Closes the relays to any other target. Returns whether the target has changed.
    pub(crate) fn set_target(&self, target: Option<Target>) -> bool {
        self.target.send_if_modified(|present| {
            let is_new = *present != target;
            *present = target;
            is_new
        })
    }

    /// Ends the relays of a member that has stopped answering. A member without power closes none, and
    /// its clients would be blamed for their silence.
    pub(crate) fn set_silent(&self, member: &str, is_silent: bool) {
        set_listed(&self.silent, member, is_silent);
    }

    /// Has the broker close the clients of a member that is shutting down.
    pub(crate) fn set_stopping(&self, member: &str, is_stopping: bool) {
        set_listed(&self.stopping, member, is_stopping);
    }
}
