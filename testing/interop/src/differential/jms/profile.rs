//! The traits that one generated application keeps throughout its script.
//!
//! Each application uses only a few names and features, so that its steps meet each other.

use fastrand::Rng;
use serde_json::{Value as Json, json};

const QUEUES: [&str; 2] = ["queue1", "queue2"];
const TOPICS: [&str; 2] = ["topic1", "topic2"];

/// The default of activemq-client for queues. It is more than a script sends.
const DEFAULT_PREFETCH: u32 = 1_000;
const PREFETCH_SIZES: [u32; 9] = [
    0,
    0,
    1,
    2,
    5,
    DEFAULT_PREFETCH,
    DEFAULT_PREFETCH,
    DEFAULT_PREFETCH,
    DEFAULT_PREFETCH,
];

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

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Protocol {
    Core,
    OpenWire,
}

pub(in crate::differential) struct Profile {
    pub(super) protocol: Protocol,
    /// The client's settings, as fields of each `connect` step.
    pub(super) connection_options: Json,
    pub(super) length: usize,
    /// The number of steps before the restart, if there is one.
    pub(super) restart_after: Option<usize>,
    /// Whether the client buffers messages. The buffer's contents depend on timing, so consumers then do not compete.
    /// With Core, all messages then have one priority too.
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
    pub(in crate::differential) fn for_core(rng: &mut Rng) -> Profile {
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
            protocol: Protocol::Core,
            connection_options: json!({"prefetch": prefetches}),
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

    /// activemq-client has more ways to prefetch and acknowledge, but neither shared subscriptions nor duplicate ids.
    pub(in crate::differential) fn for_openwire(rng: &mut Rng) -> Profile {
        let mut profile = Profile::for_core(rng);
        for kind in &mut profile.subscription_kinds {
            kind.is_shared = false;
        }

        // Consumers that prefetch need a queue each.
        if profile.destinations == [QUEUES[0]] && percent(rng, 60) {
            profile.destinations = QUEUES.to_vec();
        }

        let prefetch = PREFETCH_SIZES[rng.usize(..PREFETCH_SIZES.len())];
        let sorts_by_priority = prefetch == DEFAULT_PREFETCH && percent(rng, 50);
        if sorts_by_priority {
            // Only in this mode does the client acknowledge a range of messages that it has reordered.
            profile.modes.push(Mode::Client);
        }

        // The brokers refill a small buffer at different moments, which would decide what a message can overtake.
        let has_priorities =
            sorts_by_priority || matches!(prefetch, 0 | DEFAULT_PREFETCH) && percent(rng, 40);

        // Classic keeps no non-persistent message for a subscription without a consumer.
        let has_non_persistent = percent(rng, 15);
        if has_non_persistent {
            for kind in &mut profile.subscription_kinds {
                kind.is_durable = false;
            }
        }

        let connection_options = json!({
            "prefetch": prefetch,
            "messagePrioritySupported": sorts_by_priority,
            "optimizeAcknowledge": percent(rng, 15),
            "transactedIndividualAck": percent(rng, 15),
        });

        Profile {
            protocol: Protocol::OpenWire,
            connection_options,
            length: profile.length + 15,
            prefetches: prefetch > 0,
            has_priorities,
            has_non_persistent,
            has_duplicate_ids: false,
            ..profile
        }
    }
}

/// Returns true in `share` of 100 cases.
pub(in crate::differential) fn percent(rng: &mut Rng, share: u8) -> bool {
    rng.u8(..100) < share
}

/// Draws `count` items, which may repeat.
fn sample<T: Copy>(rng: &mut Rng, items: &[T], count: usize) -> Vec<T> {
    (0..count)
        .map(|_| items[rng.usize(..items.len())])
        .collect()
}
