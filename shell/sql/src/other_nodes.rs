//! Reads the subscriptions and destinations that the other nodes of the database have stored.

use packhorse_model::BrokerId;
use packhorse_store::OtherNode;
use tokio_postgres::Row;
use uuid::Uuid;

/// Returns whether any node has a queue, and whether any has a topic, named `$4`. Bits 60 and 61 of
/// an id are its kind.
pub(crate) const LOOK_UP: &str = "
    SELECT bool_or((queue.id >> 60) & 3 = 0) IS TRUE AS queue, bool_or((queue.id >> 60) & 3 = 1) IS TRUE AS topic
    FROM packhorse.queue JOIN packhorse.node ON node.id = queue.node WHERE queue.name = $4 AND state = 'active'";

/// Returns the query for the nodes that meet `is_other`, with the subscriptions whose stored
/// `value` meets `is_wanted`. A node that was drained and stopped has handed its subscriptions
/// over. `docs/formats/topics.md` has the numbers.
pub(crate) fn query(is_other: &str, is_wanted: &str) -> String {
    format!(
        "SELECT broker,
            ARRAY(SELECT value FROM packhorse.definition
                WHERE definition.node = node.id AND kind = 32 AND ({is_wanted}) ORDER BY key) AS subscriptions,
            ARRAY(SELECT queue.name FROM packhorse.queue
                WHERE queue.node = node.id AND (queue.id >> 59) & 1 = 1 ORDER BY queue.id) AS virtual_queues
        FROM packhorse.node
        WHERE {is_other} AND state = 'active'
            AND NOT EXISTS (SELECT FROM packhorse.definition AS fact WHERE (fact.node, kind, key) = (node.id, 29, 'removed'))
            AND NOT EXISTS (SELECT FROM packhorse.definition AS fact WHERE (fact.node, kind, key) = (node.id, 29, 'alone'))
            AND (holder IS NOT NULL OR NOT draining OR packhorse.has_messages(node.id))
        ORDER BY id"
    )
}

/// Converts the rows of [`query`].
pub(crate) fn parse(rows: &[Row]) -> Vec<OtherNode> {
    let node = |row: &Row| OtherNode {
        broker: BrokerId(row.get::<_, Uuid>("broker").into_bytes()),
        subscriptions: row.get("subscriptions"),
        virtual_queues: row.get("virtual_queues"),
    };
    rows.iter().map(node).collect()
}
