//! The OpenWire front end, for the clients of ActiveMQ Classic (`docs/protocols/openwire.md`).
//!
//! A client sends commands that depend on each other without waiting for responses. They therefore
//! run in order, and input waits while a login, a link or a transaction is being opened. It never
//! waits for a confirm or for a full queue.

mod acks;
mod advisories;
mod audit;
mod connection;
mod consumers;
mod coverage;
mod deferred;
mod delayed_commits;
mod deliveries;
mod destinations;
mod failover;
mod frame_limit;
mod groups;
mod input;
mod inspect;
mod links;
mod login;
mod members;
mod negotiation;
mod output;
mod producers;
mod progress;
mod redelivery;
mod replies;
mod servers;
mod subscriber;
mod transactions;

pub use connection::Connection;

use packhorse_openwire::{ConsumerId, ProducerId};

/// Identifies a producer or a consumer within its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    session: i64,
    value: i64,
}

impl Key {
    const MIN: Key = Key {
        session: i64::MIN,
        value: i64::MIN,
    };
    const MAX: Key = Key {
        session: i64::MAX,
        value: i64::MAX,
    };

    fn all_in(session: i64) -> std::ops::RangeInclusive<Key> {
        let first = Key {
            session,
            ..Key::MIN
        };
        let last = Key {
            session,
            ..Key::MAX
        };
        first..=last
    }

    fn consumer_id(self, connection_id: &str) -> ConsumerId<'_> {
        ConsumerId {
            connection_id: connection_id.into(),
            session_id: self.session,
            value: self.value,
        }
    }

    fn producer_id(self, connection_id: &str) -> ProducerId<'_> {
        ProducerId {
            connection_id: connection_id.into(),
            session_id: self.session,
            value: self.value,
        }
    }
}

impl From<ConsumerId<'_>> for Key {
    fn from(id: ConsumerId<'_>) -> Key {
        Key {
            session: id.session_id,
            value: id.value,
        }
    }
}

impl From<ProducerId<'_>> for Key {
    fn from(id: ProducerId<'_>) -> Key {
        Key {
            session: id.session_id,
            value: id.value,
        }
    }
}

impl From<Key> for packhorse_engine::mail::ConsumerKey {
    fn from(key: Key) -> Self {
        (key.session.cast_unsigned(), key.value.cast_unsigned())
    }
}

impl From<packhorse_engine::mail::ConsumerKey> for Key {
    fn from((session, value): packhorse_engine::mail::ConsumerKey) -> Key {
        Key {
            session: session.cast_signed(),
            value: value.cast_signed(),
        }
    }
}
