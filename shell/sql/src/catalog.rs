//! Reads what the other nodes of the database have added to their catalogs, whether or not they are
//! running.

use crate::{Connection, Error, Param};
use packhorse_model::{BrokerId, SortedMap};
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
    WHERE name <> $1 AND state = 'active'
        AND EXISTS (SELECT FROM packhorse.definition AS joined WHERE (joined.node, joined.kind) = (node.id, 20))
        AND NOT EXISTS (
            SELECT FROM packhorse.definition AS fact WHERE (fact.node, fact.kind, fact.key) = (node.id, 29, 'alone'))";
/// Returns the next catalog records of node `$1` after the key `$2`.
const PAGE: &str = "SELECT key, value FROM packhorse.definition WHERE node = $1 AND kind = 21 AND key > $2 ORDER BY key LIMIT 4096";

#[derive(Default)]
pub(crate) struct CatalogReader {
    /// The last key that was read of each node.
    cursors: SortedMap<BrokerId, Vec<u8>>,
    pub(crate) pages: Vec<(BrokerId, Vec<Vec<u8>>)>,
}

impl CatalogReader {
    /// Appends the new records to `pages`.
    pub(crate) async fn read(
        &mut self,
        connection: &mut Connection,
        own_name: &str,
    ) -> Result<(), Error> {
        for node in connection
            .query(LAST_KEYS, &[(&own_name, Type::TEXT)])
            .await?
        {
            let id: i32 = node.get("id");
            let broker = BrokerId(node.get::<_, Uuid>("broker").into_bytes());
            let last_key: &[u8] = node.get("key");

            let cursor = self.cursors.entry(broker).or_default();
            while cursor[..] < *last_key {
                let params: [Param<'_>; 2] = [(&id, Type::INT4), (&*cursor, Type::BYTEA)];
                let rows = connection.query(PAGE, &params).await?;
                let Some(last) = rows.last() else { break };

                *cursor = last.get("key");
                let records = rows.iter().map(|row| row.get("value")).collect();
                self.pages.push((broker, records));
            }
        }
        Ok(())
    }

    /// Returns the nodes whose catalogs have been read.
    pub(crate) fn nodes(&self) -> Vec<Uuid> {
        self.cursors
            .keys()
            .map(|node| Uuid::from_bytes(node.0))
            .collect()
    }
}
