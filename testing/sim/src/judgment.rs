//! Runs the checker on the histories of a finished world.

use crate::books::{Books, queue_name};
use crate::digest::Digest;
use packhorse_history::{Options, Report, Spread, check_network};

/// Silence that counts as a stall between linked brokers, which need up to 13 s to replace a silent connection.
const NETWORK_STUCK_NS: u64 = 20_000_000_000;

/// The longest that a broker holds back a message that has gone back and forth too often.
const BOUNCE_HOLD_US: u64 = 60_000_000;

/// Returns the extra delay that is legitimate in this world because messages can return to a broker they have left.
pub(crate) fn bounce_hold_us(books: &Books) -> u64 {
    if books
        .shared
        .iter()
        .any(|(_, spread)| *spread == Spread::AnyRoute)
    {
        BOUNCE_HOLD_US
    } else {
        0
    }
}

/// The checker's report, and the histories that it has read.
pub(crate) struct Judgment {
    pub(crate) report: Result<Report, String>,
    pub(crate) files: Vec<(String, Vec<u8>)>,
}

/// Ends the histories, adds them to `digest` and checks them.
pub(crate) fn judge(books: Books, brokers: usize, digest: &mut Digest) -> Judgment {
    let network_stuck_ns = NETWORK_STUCK_NS + 1000 * bounce_hold_us(&books);
    let shared = books.shared.clone();
    let files = books.into_files();
    for (_, bytes) in files.iter() {
        digest.add(bytes);
    }

    let options = Options {
        // Virtual time is exact, so the checker needs no tolerance.
        slack_ns: 0,
        // A peer may take twice the idle timeout to notice a dead connection, after a network outage that precedes it.
        unaware_ns: 20_000_000_000,
        dead_letter_queues: (0..brokers).map(|host| queue_name(host, "DLQ")).collect(),
        expiry_queues: (0..brokers).map(|host| queue_name(host, "DLQ")).collect(),
        shown_most: 5,
        stuck_ns: if shared.is_empty() {
            Options::default().stuck_ns
        } else {
            network_stuck_ns
        },
    };

    let sources = files
        .iter()
        .map(|(name, bytes)| (name.clone(), bytes.as_slice()));
    let report = check_network(sources, &options, &shared).map_err(|error| error.to_string());
    Judgment { report, files }
}
