//! The times of elections, leases and calls.

use openraft::{Config, SnapshotPolicy};
use std::time::Duration;

const HEARTBEAT_MS: u64 = 100;
const ELECTION_MIN_MS: u64 = 300;
/// For this long after a leader's message, a follower votes for nobody else.
const ELECTION_MAX_MS: u64 = 1_000;

/// All times, multiplied by the operator's factor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) scale: u32,
}

impl Timing {
    fn millis(self, ms: u64) -> Duration {
        Duration::from_millis(ms) * self.scale
    }

    /// How long a leader may serve after it sent a message that a majority has answered. The margin
    /// allows for clocks of different speed.
    pub(crate) fn lease(self) -> Duration {
        self.millis(ELECTION_MAX_MS * 9 / 10)
    }

    /// How long clients wait for a lease or a leader before they are closed.
    pub(crate) fn client_wait(self) -> Duration {
        self.millis(3_000)
    }

    /// How long another member may send nothing during a call.
    pub(crate) fn silence(self) -> Duration {
        self.millis(3_000)
    }

    /// How long a follower may be silent before the leader ends its relays. That is less than its
    /// clients take to return through another member, which would then overtake their own deliveries.
    pub(crate) fn relay_silence(self) -> Duration {
        self.millis(ELECTION_MAX_MS)
    }

    /// How long a follower keeps a new client waiting while a majority is electing a leader.
    pub(crate) fn election_wait(self) -> Duration {
        self.millis(20_000)
    }

    /// How long another member may take to flush entries, or to receive a large message.
    pub(crate) fn transfer(self) -> Duration {
        self.millis(30_000)
    }

    /// How long a leader's disk may make no progress while that of a follower does.
    pub(crate) fn stuck_disk(self) -> Duration {
        self.millis(5_000)
    }

    /// How far a follower may be behind and still count as able to make up a majority.
    pub(crate) fn max_lag(self) -> Duration {
        self.millis(10_000)
    }

    /// How long a member that has just started leaves the first election to one that may have more.
    pub(crate) fn start_grace(self) -> Duration {
        self.millis(2_000)
    }

    /// How long a leader waits for its successor.
    pub(crate) fn hand_over(self) -> Duration {
        self.millis(3_000)
    }

    pub(crate) fn raft_config(self) -> Config {
        let scale = u64::from(self.scale);
        let config = Config {
            heartbeat_interval: HEARTBEAT_MS,
            election_timeout_min: ELECTION_MIN_MS * scale,
            election_timeout_max: ELECTION_MAX_MS * scale,
            enable_pre_vote: Some(true),
            // A former leader would skip the pre-vote at its start, and depose its successor.
            enable_leader_restore: Some(false),
            // A leader that hears nobody falls silent in between, so that the others can elect.
            quorum_loss_probe_interval: Some(3 * ELECTION_MAX_MS * scale),
            backoff: Some("100ms 100ms 100ms".into()),
            // A member that has set its copy aside keeps its vote, and begins with an empty log.
            allow_log_reversion: Some(true),
            broadcast_submitted_on_append: Some(true),
            // The core must answer heartbeats while the mirror waits for its disk.
            enable_unbounded_state_machine_buffer: Some(true),
            // A copy takes as long as the files need. The transport notices silence.
            install_snapshot_timeout: 30 * 24 * 3_600_000,
            // The replica asks for snapshots and purges by the size of the log.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::from(u32::MAX),
            ..Config::default()
        };
        config.validate().expect("the constants are consistent")
    }
}
