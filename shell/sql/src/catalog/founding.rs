//! Chooses the state that a new log begins with.
//!
//! The nodes of a migrated cluster bring their catalogs, but not their log. The node that starts
//! first may have stopped before the others, and so lack their last changes.

use super::follower::decode;
use crate::{Connection, Error};
use packhorse_catalog::{Catalog, Command, Lease};
use packhorse_model::BrokerId;
use packhorse_store::Meta;
use tokio_postgres::Row;
use tokio_postgres::types::Type;

/// Returns the header of each node's catalog (kind 61).
const HEADERS: &str = "
    SELECT node.id, kind, key, value FROM packhorse.definition JOIN packhorse.node ON node.id = definition.node
    WHERE kind = 61 AND state = 'active'";
/// Returns the header and then the records (kind 60) of node `$1`.
const CATALOG: &str = "SELECT kind, key, value FROM packhorse.definition WHERE node = $1 AND kind IN (60, 61) ORDER BY kind DESC";

/// Returns the snapshot that node `own` has offered, unless another node has got further in the log
/// that both have left.
pub(super) async fn first_state(
    connection: &mut Connection,
    own: i32,
    offered: &[u8],
) -> Result<Vec<u8>, Error> {
    let headers = connection.query(HEADERS, &[]).await?;
    let Some(ahead) = node_ahead(&headers, own) else {
        return Ok(offered.to_vec());
    };

    let rows = connection.query(CATALOG, &[(&ahead, Type::INT4)]).await?;
    let log_id = decode(offered)?.log_id();
    let state = recover(&rows)
        .state()
        .refounded(log_id, &Command::new(), Lease::DEFAULT);
    Ok(state.encode())
}

/// Returns the node whose catalog is furthest ahead of that of `own`. A catalog that was changed
/// outside its log cannot be compared.
fn node_ahead(headers: &[Row], own: i32) -> Option<i32> {
    let catalogs: Vec<(i32, Catalog)> = headers
        .iter()
        .map(|row| (row.get("id"), recover(std::slice::from_ref(row))))
        .filter(|(_, catalog)| !catalog.has_local_changes())
        .collect();
    let (_, ours) = catalogs.iter().find(|(node, _)| *node == own)?;

    let (node, furthest) = catalogs
        .iter()
        .filter(|(_, catalog)| catalog.state().log_id() == ours.state().log_id())
        .max_by_key(|(_, catalog)| catalog.position())?;
    (furthest.position() > ours.position()).then_some(*node)
}

fn recover(rows: &[Row]) -> Catalog {
    // The state is the same whichever node it is read for.
    let mut catalog = Catalog::new(BrokerId([0; 16]));
    let keeps_records = true;

    for row in rows {
        let meta = Meta {
            kind: row.get::<_, i16>("kind") as u8,
            key: row.get::<_, Vec<u8>>("key").into(),
            value: Some(row.get::<_, Vec<u8>>("value").into()),
        };
        catalog.recover(&meta, keeps_records);
    }
    catalog
}
