//! Detects clients that keep taking a link from each other, as replicas with the same container id
//! do.

use packhorse_engine::command::Alarm;
use packhorse_engine::io::Level;
use packhorse_engine::mail::LinkName;
use packhorse_engine::outbox::Outbox;
use packhorse_session::session::clip;
use std::sync::Arc;

/// Takeovers of one name that raise the alarm. A single one is a normal reconnect.
const ALARM_COUNT: u64 = 3;
/// Time without a takeover after which a name is forgotten.
const QUIET_MS: u64 = 120_000;
/// Maximum names tracked. Further names are ignored until one has gone quiet.
const MAX_NAMES: usize = 256;
const MAX_ALARMS: usize = 10;

/// The recent takeovers of one link name.
#[derive(Debug)]
struct Contest {
    count: u64,
    last_ms: u64,
    /// The loser and the winner of the last takeover.
    peers: [Arc<str>; 2],
}

#[derive(Debug, Default)]
pub(super) struct Takeovers {
    /// Sorted by name.
    contests: Vec<(Arc<LinkName>, Contest)>,
}

impl Takeovers {
    /// Counts a takeover, and logs a warning when the count reaches [`ALARM_COUNT`]. `peers` has
    /// the addresses of the loser and the winner.
    pub(super) fn record(
        &mut self,
        outbox: &mut Outbox,
        now_ms: u64,
        name: Arc<LinkName>,
        peers: [Arc<str>; 2],
    ) {
        self.contests
            .retain(|(_, contest)| now_ms < contest.last_ms + QUIET_MS);
        let (index, count) = match self
            .contests
            .binary_search_by(|(other, _)| other.cmp(&name))
        {
            Ok(index) => {
                let (_, earlier) = self.contests.remove(index);
                (index, earlier.count + 1)
            }
            Err(index) => (index, 1),
        };

        let contest = Contest {
            count,
            last_ms: now_ms,
            peers,
        };
        if count == ALARM_COUNT {
            outbox.log(Level::Warn, None, describe(&name, &contest));
        }
        if self.contests.len() < MAX_NAMES {
            self.contests.insert(index, (name, contest));
        }
    }

    pub(super) fn alarms(&self, now_ms: u64) -> impl Iterator<Item = Alarm> {
        self.contests
            .iter()
            .filter(move |(_, contest)| {
                contest.count >= ALARM_COUNT && now_ms < contest.last_ms + QUIET_MS
            })
            .take(MAX_ALARMS)
            .map(|(name, contest)| Alarm {
                code: "link-takeover",
                text: describe(name, contest),
            })
    }
}

fn describe(name: &LinkName, contest: &Contest) -> String {
    let count = contest.count;
    let [loser, winner] = &contest.peers;
    format!(
        "link {:?} of container {:?} was taken over {count} times, last by {winner} from {loser}; \
         give each client its own container id or link name",
        clip(&name.name),
        clip(&name.container)
    )
}
