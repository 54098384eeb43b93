//! The time before the log is founded, in which holders of release 0.2.0 may still run. Each of
//! those keeps a catalog in its own rows.

use crate::lease::Silence;
use crate::{Connection, Error, Lease, Param};
use packhorse_model::{BrokerId, SortedMap};
use std::time::SystemTime;
use tokio_postgres::types::Type;
use uuid::Uuid;

/// Returns the key of each other node's last catalog record (kind 21). A key is the record's
/// position, which rises with each change.
///
/// A broker that was migrated here is left out until it has started in the cluster (kind 20), and
/// its definitions have been found to agree (kind 29).
const LAST_KEYS: &str = "
    SELECT id, broker, key FROM packhorse.node,
        LATERAL (SELECT key FROM packhorse.definition WHERE node = id AND kind = 21 ORDER BY key DESC LIMIT 1) AS last
    WHERE id <> $1 AND state = 'active'
        AND EXISTS (SELECT FROM packhorse.definition AS joined WHERE (joined.node, joined.kind) = (node.id, 20))
        AND NOT EXISTS (
            SELECT FROM packhorse.definition AS fact WHERE (fact.node, fact.kind, fact.key) = (node.id, 29, 'alone'))";
/// Returns the next catalog records of node `$1` after the key `$2`.
const PAGE: &str = "SELECT key, value FROM packhorse.definition WHERE node = $1 AND kind = 21 AND key > $2 ORDER BY key LIMIT 4096";

/// Lists the holders that know nothing of the log.
const OLDER_HOLDERS: &str = "
    SELECT id, expires, lease_ms FROM packhorse.node JOIN packhorse.run USING (holder) WHERE NOT follows_log";
/// Fences the holder of node `$1`, unless it has renewed the lease that expires at `$2`.
const REVOKE: &str = "
    WITH revoked AS (UPDATE packhorse.node SET holder = NULL WHERE id = $1 AND expires = $2 RETURNING id)
    UPDATE packhorse.tip SET holder = NULL FROM revoked WHERE node = id";

/// Takes a node's id and some records of its catalog.
pub(super) type RecordSink = Box<dyn Fn(BrokerId, &[Vec<u8>]) + Send>;

/// Follows the catalogs and the holders of release 0.2.0.
pub(super) struct OlderNodes {
    own_node: i32,
    sink: RecordSink,
    /// The last key that was read of each node.
    cursors: SortedMap<BrokerId, Vec<u8>>,
    silences: SortedMap<i32, Silence>,
}

impl OlderNodes {
    pub(super) fn new(lease: &Lease, sink: RecordSink) -> OlderNodes {
        OlderNodes {
            own_node: lease.node(),
            sink,
            cursors: SortedMap::new(),
            silences: SortedMap::new(),
        }
    }

    /// Passes the new records on. Returns whether they are final, because no older holder is left.
    pub(super) async fn poll(&mut self, connection: &mut Connection) -> Result<bool, Error> {
        // In this order, the last records of a holder that is just stopping are not missed.
        let has_holders = self.watch_holders(connection).await?;
        self.read_catalogs(connection).await?;
        Ok(!has_holders)
    }

    /// Returns whether there is an older holder. One that has been silent for its whole lease is
    /// fenced, because it could otherwise wake up beside the log.
    async fn watch_holders(&mut self, connection: &mut Connection) -> Result<bool, Error> {
        // After an error the measurements start over, as the holders may have been cut off too.
        let mut previous = std::mem::take(&mut self.silences);
        let holders = connection.query(OLDER_HOLDERS, &[]).await?;

        for holder in &holders {
            let id: i32 = holder.get("id");
            let expires: SystemTime = holder.get("expires");
            let lease_ms: i32 = holder.get("lease_ms");

            let mut silence = previous.remove(&id).unwrap_or_default();
            if silence.observe(expires).as_millis() >= lease_ms as u128 {
                let params: [Param<'_>; _] = [(&id, Type::INT4), (&expires, Type::TIMESTAMPTZ)];
                connection.query(REVOKE, &params).await?;
            }
            self.silences.insert(id, silence);
        }
        Ok(!holders.is_empty())
    }

    /// Reads what the other nodes have added to their catalogs, whether or not they are running.
    async fn read_catalogs(&mut self, connection: &mut Connection) -> Result<(), Error> {
        let nodes = connection
            .query(LAST_KEYS, &[(&self.own_node, Type::INT4)])
            .await?;
        for node in nodes {
            let id: i32 = node.get("id");
            let broker = BrokerId(node.get::<_, Uuid>("broker").into_bytes());
            let last_key: &[u8] = node.get("key");

            let cursor = self.cursors.entry(broker).or_default();
            while cursor[..] < *last_key {
                let params: [Param<'_>; 2] = [(&id, Type::INT4), (&*cursor, Type::BYTEA)];
                let rows = connection.query(PAGE, &params).await?;
                let Some(last) = rows.last() else { break };

                *cursor = last.get("key");
                let records: Vec<Vec<u8>> = rows.iter().map(|row| row.get("value")).collect();
                (self.sink)(broker, &records);
            }
        }
        Ok(())
    }
}
