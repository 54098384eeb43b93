//! The keys with which members prove their secret.
//!
//! The previous release uses the secret itself as its key. A set is upgraded member by member, so such
//! proofs are accepted, and are sent to a member for as long as it keeps sending them.

use crate::lock;
use packhorse_tls::peers::{KEY_ITERATIONS, derive_key};
use ring::hmac;
use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::watch;

const SALT: &[u8] = b"packhorse replica set";
const ITERATIONS: NonZeroU32 = if cfg!(test) {
    NonZeroU32::MIN
} else {
    KEY_ITERATIONS
};
/// A member counts as one of the previous release for this long after its last greeting.
const OLD_RELEASE_FOR: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key(Arc<[u8]>);

impl Key {
    pub(super) fn hmac(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.0)
    }
}

/// The secret of a member, and the one that it replaces.
#[derive(Clone)]
pub struct Secrets {
    /// The current secret comes first in both.
    derived: Vec<Key>,
    plain: Vec<Key>,
}

impl Secrets {
    /// Derives the keys, which takes a moment.
    pub fn derive(current: &str, previous: Option<&str>) -> Secrets {
        let mut secrets = Secrets {
            derived: Vec::new(),
            plain: Vec::new(),
        };
        for secret in [current].into_iter().chain(previous).map(str::as_bytes) {
            let key = derive_key(secret, SALT, ITERATIONS);
            secrets.derived.push(Key(key.into()));
            secrets.plain.push(Key(secret.into()));
        }
        secrets
    }

    fn all(&self) -> impl Iterator<Item = &Key> {
        self.derived.iter().chain(&self.plain)
    }
}

#[derive(Default)]
struct Peer {
    /// The key that it has last accepted.
    accepted: Option<Key>,
    /// When it has last greeted as a member of the previous release.
    was_old_at: Option<Instant>,
}

impl Peer {
    fn is_old(&self) -> bool {
        self.was_old_at
            .is_some_and(|at| at.elapsed() < OLD_RELEASE_FOR)
    }
}

pub(crate) struct Keyring {
    secrets: watch::Sender<Secrets>,
    peers: Mutex<BTreeMap<String, Peer>>,
}

impl Keyring {
    pub(super) fn new(secrets: Secrets) -> Keyring {
        Keyring {
            secrets: watch::Sender::new(secrets),
            peers: Mutex::default(),
        }
    }

    /// Returns whether `new` has the current secret, which the other members may still need.
    pub(crate) fn is_continued_by(&self, new: &Secrets) -> bool {
        new.derived.contains(&self.secrets.borrow().derived[0])
    }

    pub(crate) fn replace(&self, secrets: Secrets) {
        self.secrets.send_replace(secrets);
    }

    /// Returns the keys that a dialer may use.
    pub(super) fn accepted(&self) -> Vec<Key> {
        self.secrets.borrow().all().cloned().collect()
    }

    /// Returns the keys to try with a member, the most likely first.
    pub(super) fn offered(&self, member: &str) -> Vec<Key> {
        let secrets = self.secrets.borrow();
        let mut peers = lock(&self.peers);
        let peer = peers.entry(member.into()).or_default();

        let mut keys = secrets.derived.clone();
        if peer.is_old() {
            keys.splice(..0, secrets.plain.iter().cloned());
        }
        keys.sort_by_key(|key| Some(key) != peer.accepted.as_ref());
        keys
    }

    pub(super) fn note_accepted(&self, member: &str, key: Key) {
        lock(&self.peers).entry(member.into()).or_default().accepted = Some(key);
    }

    /// Notes the greeting of a caller that has proved the secret.
    pub(super) fn note_caller(&self, member: &str, is_old: bool) {
        if let Some(peer) = lock(&self.peers).get_mut(member) {
            peer.was_old_at = is_old.then(Instant::now);
        }
    }

    /// Returns whether a member of the previous release has just called this one.
    pub(crate) fn is_old_caller(&self, member: &str) -> bool {
        lock(&self.peers).get(member).is_some_and(Peer::is_old)
    }

    pub(super) fn has(&self, key: &Key) -> bool {
        self.secrets.borrow().all().any(|known| known == key)
    }

    /// Returns once a key is no longer accepted.
    pub(super) async fn await_withdrawal(&self, key: &Key) {
        let mut secrets = self.secrets.subscribe();
        let is_withdrawn = |secrets: &Secrets| secrets.all().all(|known| known != key);
        let _ = secrets.wait_for(is_withdrawn).await;
    }
}
