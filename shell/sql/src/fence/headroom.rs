//! Notices that the database's disk is low before it is full. PostgreSQL stops if its write-ahead
//! log or a checkpoint finds no space, so retained messages must not take the last of it.
//!
//! An ordinary role cannot ask for free space, so a probe writes a temporary file instead.
//! PostgreSQL deletes that when the statement ends, and also after a crash.
//!
//! Deleting rows returns no space to the disk. On a low disk, the aim is therefore that the tables
//! stop growing: each deletion makes room for as many new messages as it has removed.

use crate::{Connection, Error, ErrorKind};
use std::time::{Duration, Instant};
use tokio_postgres::types::Type;

/// The disk is low with less than this, which is eight files of the write-ahead log. Under load, that
/// log exceeds `max_wal_size` by several.
pub(super) const HEADROOM_MIB: i32 = 128;
/// How much the blocks write between two measurements of the tables.
const MEASURING_INTERVAL_BYTES: u64 = 1 << 20;
/// How far the tables may grow before the next probe, if the last one has found space.
const AMPLE_GROWTH_BYTES: i64 = 32 << 20;
/// The same otherwise. Indexes and other tables grow a little although rows were deleted.
const LOW_GROWTH_BYTES: i64 = 512 << 10;

/// For how long a failed probe counts. Each one fills the disk for a moment, so they must be rare.
const LOW_VALIDITY: Duration = Duration::from_secs(10);
/// Limits one deletion, which copies each page that it touches to the write-ahead log.
const MAX_DELETION_BYTES: f64 = (16 << 20) as f64;
/// Large tables lose this share instead, because each vacuum reads all their indexes.
const MIN_SHARE: f64 = 1.0 / 256.0;

const MEASURE_TABLES: &str = "
    SELECT pg_total_relation_size('packhorse.ref') + pg_total_relation_size('packhorse.body')
        + pg_total_relation_size('packhorse.chunk')";

/// Two probes at once would need twice the space. The key is "pkhsroom" in ASCII.
const LOCK_PROBE: &str = "SELECT pg_try_advisory_xact_lock(x'706b6873726f6f6d'::int8)";

/// Sends a statement's rows to a temporary file, on the volume of the messages.
const PREPARE_PROBE: &str = "
    SELECT set_config('work_mem', '64kB', true), set_config('temp_tablespaces', coalesce((
        SELECT quote_ident(spcname) FROM pg_class JOIN pg_tablespace ON pg_tablespace.oid = reltablespace
        WHERE pg_class.oid = 'packhorse.body'::regclass), ''), true)";

/// Writes `$1` MiB.
const PROBE: &str = "
    WITH filler AS MATERIALIZED (SELECT repeat('x', 65536) FROM generate_series(1, $1 * 16))
    SELECT count(*) FROM filler";

/// Why a probe is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    /// The tables have grown.
    Growth,
    /// New messages have taken the space of those that were last deleted.
    Replacement,
}

/// Decides when to probe the disk.
#[derive(Default)]
pub(super) struct Headroom {
    unmeasured_bytes: u64,
    /// The size of the tables at which the next probe is due.
    limit_bytes: i64,
    /// How many more messages may be retained before the next probe. `None` unless the disk is low.
    allowance: Option<i64>,
    /// When a probe last ran out of space.
    failed_at: Option<Instant>,
}

impl Headroom {
    /// Counts what a block has written, and by how many messages it has lengthened histories.
    pub(super) fn on_block(&mut self, bytes: u64, retained: i64) {
        self.unmeasured_bytes += bytes;
        if let Some(allowance) = &mut self.allowance {
            *allowance -= retained;
        }
    }

    /// Returns whether the tables must be measured now.
    pub(super) fn begin_measurement(&mut self) -> bool {
        if self.unmeasured_bytes < MEASURING_INTERVAL_BYTES {
            return false;
        }

        self.unmeasured_bytes = 0;
        true
    }

    /// Returns why a probe is due at this size of the tables, if it is.
    pub(super) fn probe_cause(&mut self, table_bytes: i64) -> Option<Cause> {
        if table_bytes >= self.limit_bytes {
            return Some(Cause::Growth);
        }

        // Others may take the space that a vacuum has returned to the disk.
        self.limit_bytes = self.limit_bytes.min(table_bytes + AMPLE_GROWTH_BYTES);
        match self.allowance {
            Some(..0) => Some(Cause::Replacement),
            _ => None,
        }
    }

    /// Returns the share of the histories that must go, which have so many `messages`.
    pub(super) fn share_to_delete(&self, messages: u64, table_bytes: i64) -> f64 {
        // An eighth of a short history is less than what arrives between two measurements.
        let share = (self.excess() as f64 / messages as f64).clamp(0.125, 0.5);
        let max_share = MAX_DELETION_BYTES / table_bytes as f64;
        share.min(max_share.max(MIN_SHARE))
    }

    /// Returns whether the disk is low. Returns `None` while another node probes it.
    pub(super) async fn is_disk_low(&mut self, connection: &mut Connection) -> Option<bool> {
        if self.failed_at.is_some_and(|at| at.elapsed() < LOW_VALIDITY) {
            return Some(true);
        }

        match probe(connection).await {
            Ok(has_probed) => has_probed.then_some(false),
            Err(error) if error.kind == ErrorKind::Full => {
                self.failed_at = Some(Instant::now());
                Some(true)
            }
            // Any other failure proves nothing, and so must delete nothing.
            Err(error) => {
                tracing::debug!("cannot probe the free space of the database: {error}");
                Some(false)
            }
        }
    }

    /// Notes that no probe was made, because there is no history that could give way.
    pub(super) fn on_skipped(&mut self, table_bytes: i64) {
        self.limit_bytes = table_bytes + LOW_GROWTH_BYTES;
        self.allowance = None;
    }

    /// Notes that the disk has space.
    pub(super) fn on_ample(&mut self, table_bytes: i64) {
        self.limit_bytes = table_bytes + AMPLE_GROWTH_BYTES;
        self.allowance = None;
    }

    /// Notes that the disk is low, and that so many messages were deleted for that.
    pub(super) fn on_low(&mut self, table_bytes: i64, cause: Cause, deleted: u64) {
        self.limit_bytes = table_bytes + LOW_GROWTH_BYTES;

        // The deletion first makes up for the messages that were retained beyond the allowance.
        let allowance = deleted as i64 - self.excess() as i64;
        self.allowance = Some(match cause {
            // The history was too long for the tables, so no deleted message is replaced.
            Cause::Growth => allowance.min(0),
            Cause::Replacement => allowance,
        });
    }

    fn excess(&self) -> u64 {
        self.allowance.unwrap_or(0).min(0).unsigned_abs()
    }
}

/// Returns the size of the tables that hold messages.
pub(super) async fn measure_tables(connection: &mut Connection) -> Result<i64, Error> {
    Ok(connection.query_one(MEASURE_TABLES, &[]).await?.get(0))
}

/// Writes the temporary file, unless another node is doing that. Returns whether it has.
async fn probe(connection: &mut Connection) -> Result<bool, Error> {
    connection.begin().await?;
    let has_lock = connection.query_one(LOCK_PROBE, &[]).await?.get(0);
    if has_lock {
        connection.batch(PREPARE_PROBE).await?;
        connection
            .query(PROBE, &[(&HEADROOM_MIB, Type::INT4)])
            .await?;
    }

    connection.commit().await?;
    Ok(has_lock)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i64 = 1 << 20;

    #[test]
    fn an_ample_disk_is_probed_only_when_the_tables_grow() {
        let mut headroom = Headroom::default();
        assert_eq!(headroom.probe_cause(MIB), Some(Cause::Growth));

        headroom.on_ample(MIB);
        headroom.on_block(1 << 30, 1_000_000);
        assert_eq!(headroom.probe_cause(32 * MIB), None);
        assert_eq!(headroom.probe_cause(33 * MIB), Some(Cause::Growth));
    }

    #[test]
    fn more_of_a_short_history_goes_at_once_and_less_of_a_long_one() {
        let mut headroom = Headroom::default();
        assert_eq!(headroom.share_to_delete(10, MIB), 0.125);

        headroom.on_low(MIB, Cause::Replacement, 50);
        headroom.on_block(0, 150);
        let shares = [10_000, 400, 100].map(|messages| headroom.share_to_delete(messages, MIB));
        assert_eq!(shares, [0.125, 0.25, 0.5]);
        assert_eq!(headroom.share_to_delete(1 << 30, 1 << 30), 1.0 / 64.0);
        assert_eq!(headroom.share_to_delete(1 << 30, 1 << 40), MIN_SHARE);
    }

    #[test]
    fn a_low_disk_is_probed_before_the_tables_grow_again() {
        let mut headroom = Headroom::default();
        headroom.on_low(100 * MIB, Cause::Growth, 500);
        assert_eq!(headroom.probe_cause(100 * MIB), None);
        headroom.on_block(0, 1);
        assert_eq!(headroom.probe_cause(100 * MIB), Some(Cause::Replacement));

        headroom.on_low(100 * MIB, Cause::Replacement, 400);
        headroom.on_block(0, 399);
        assert_eq!(headroom.probe_cause(100 * MIB), None);
        assert_eq!(headroom.probe_cause(101 * MIB), Some(Cause::Growth));
        headroom.on_block(0, 1);
        assert_eq!(headroom.probe_cause(100 * MIB), Some(Cause::Replacement));
    }
}
