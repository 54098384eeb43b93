//! The traits that one generated application keeps throughout its script.
//!
//! Each application uses only a few names and features, so that its steps meet each other.

use fastrand::Rng;

const QUEUES: [&str; 2] = ["queue1", "queue2"];
const TOPICS: [&str; 2] = ["topic1", "topic2"];

/// Each message has the property `size` from 0 to 9, and most have a `color`.
const SELECTORS: [&str; 10] = [
    "color = 'red'",
    "color='red'",
    "color IN ('red', 'blue') AND size < 8",
    "color IS NULL OR size >= 5",
    "color LIKE '%e_' or JMSPriority > 4",
    "size BETWEEN 2 AND 7",
    "NOT (size * 2 > 11)",
    "JMSPriority >= 4",
    "JMSDeliveryMode = 'PERSISTENT'",
    "size >",
];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Auto,
    DupsOk,
    Client,
    Individual,
    Transacted,
    Xa,
}

impl Mode {
    pub(super) fn name(self) -> &'static str {
        match self {
            Mode::Auto => "auto",
            Mode::DupsOk => "dups-ok",
            Mode::Client => "client",
            Mode::Individual => "individual",
            Mode::Transacted => "transacted",
            Mode::Xa => "xa",
        }
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) struct SubscriptionKind {
    pub(super) is_durable: bool,
    pub(super) is_shared: bool,
}

pub(super) struct Profile {
    pub(super) length: usize,
    /// The number of steps before the restart, if there is one.
    pub(super) restart_after: Option<usize>,
    /// Whether consumers have the client's default window. Then they do not compete, and all messages have one priority,
    /// because the contents of the client's buffer depend on timing.
    pub(super) prefetches: bool,
    pub(super) has_priorities: bool,
    pub(super) has_non_persistent: bool,
    pub(super) has_duplicate_ids: bool,
    pub(super) has_temporaries: bool,
    pub(super) destinations: Vec<&'static str>,
    pub(super) modes: Vec<Mode>,
    pub(super) subscription_kinds: Vec<SubscriptionKind>,
    pub(super) subscription_names: &'static [&'static str],
    /// It may be empty.
    pub(super) selectors: Vec<&'static str>,
}

impl Profile {
    pub(super) fn draw(rng: &mut Rng) -> Profile {
        use Mode::{Auto, Client, DupsOk, Individual, Transacted, Xa};

        let length = rng.usize(25..=50);
        let restart_after = percent(rng, 30).then(|| rng.usize(length / 3..length * 3 / 4));
        let prefetches = percent(rng, 30);

        let destinations = match rng.u8(..10) {
            0..3 => vec![QUEUES[0]],
            3 => QUEUES.to_vec(),
            4..7 => vec![TOPICS[0]],
            7 => TOPICS.to_vec(),
            _ => vec![QUEUES[0], TOPICS[0]],
        };

        let modes = [
            Auto, Auto, DupsOk, Client, Client, Individual, Transacted, Transacted, Transacted, Xa,
            Xa,
        ];
        let subscription_kinds = [
            SubscriptionKind {
                is_durable: false,
                is_shared: false,
            },
            SubscriptionKind {
                is_durable: false,
                is_shared: true,
            },
            SubscriptionKind {
                is_durable: true,
                is_shared: false,
            },
            SubscriptionKind {
                is_durable: true,
                is_shared: true,
            },
        ];
        let selector_count = rng.usize(..3);

        Profile {
            length,
            restart_after,
            prefetches,
            has_priorities: !prefetches && percent(rng, 50),
            has_non_persistent: percent(rng, 35),
            has_duplicate_ids: percent(rng, 35),
            has_temporaries: percent(rng, 20),
            destinations,
            modes: sample(rng, &modes, 3),
            subscription_kinds: sample(rng, &subscription_kinds, 2),
            subscription_names: if percent(rng, 70) {
                &["sub1"]
            } else {
                &["sub1", "sub2"]
            },
            selectors: sample(rng, &SELECTORS, selector_count),
        }
    }
}

/// Returns true in `share` of 100 cases.
pub(super) fn percent(rng: &mut Rng, share: u8) -> bool {
    rng.u8(..100) < share
}

/// Draws `count` items, which may repeat.
fn sample<T: Copy>(rng: &mut Rng, items: &[T], count: usize) -> Vec<T> {
    (0..count)
        .map(|_| items[rng.usize(..items.len())])
        .collect()
}
