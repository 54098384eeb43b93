//! The hash maps of the core. The node seeds them, so that a peer cannot choose colliding keys and
//! a simulation repeats.

use core::hash::{BuildHasher, Hash};
use foldhash::quality::FixedState;
use siphasher::sip::SipHasher13;
use siphasher::sip128::{self, Hasher128};

/// The node's hash seed: drawn by the runtime at start, fixed in simulations.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seed(pub u64, pub u64);

impl Seed {
    /// A seed from one number, for tests and simulations.
    pub fn fixed(n: u64) -> Seed {
        Seed(n, n ^ 0x9e37_79b9_7f4a_7c15)
    }

    /// A 128-bit hash, which can stand for the value because a peer cannot find collisions.
    pub fn digest(self, value: impl Hash) -> (u64, u64) {
        let mut hasher = sip128::SipHasher13::new_with_keys(self.0, self.1);
        value.hash(&mut hasher);
        hasher.finish128().as_u64()
    }

    /// An empty map under this seed.
    pub fn map<K, V>(self) -> Map<K, V> {
        Map::with_hasher(self)
    }

    /// An empty map for ids that the broker assigns.
    pub fn id_map<K, V>(self) -> IdMap<K, V> {
        // The faster hash may reveal its key, so that must not be the seed itself.
        IdMap::with_hasher(FixedState::with_seed(self.hash_one("id map")))
    }
}

impl BuildHasher for Seed {
    type Hasher = SipHasher13;

    fn build_hasher(&self) -> SipHasher13 {
        SipHasher13::new_with_keys(self.0, self.1)
    }
}

/// A hash map whose order is a function of the seed. Where order can be seen from outside, use an
/// ordered map.
pub type Map<K, V> = hashbrown::HashMap<K, V, Seed>;

/// As [`Map`], with a faster and weaker hash. It is only for keys that no peer can choose.
pub type IdMap<K, V> = hashbrown::HashMap<K, V, FixedState>;
