//! Metrics of a node's processes and of its database.

use super::{labeled, metric};
use packhorse_api::status::Redundancy;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

pub(super) fn encode(
    out: &mut DescriptorEncoder<'_>,
    mode: &str,
    figures: &Redundancy,
) -> fmt::Result {
    let help = "Address of the node's holder as a label; the value is always 1";
    labeled(
        out,
        "holder_info",
        help,
        "address",
        &mut figures.holder.iter().map(|address| (&**address, 1)),
    )?;
    let help = "The setting store.replication as a label; the value is always 1";
    labeled(
        out,
        "database_replication_info",
        help,
        "mode",
        &mut [(mode, 1)].into_iter(),
    )?;
    for (name, help, value) in [
        (
            "standbys",
            "Standby processes of this node",
            figures.standbys.len() as u64,
        ),
        (
            "database_replicas",
            "Connected replicas of the database",
            figures.replicas,
        ),
        (
            "database_synchronous_replicas",
            "Connected replicas that can confirm a commit",
            figures.synchronous_replicas,
        ),
        (
            "database_size_bytes",
            "Size of the whole database, in bytes",
            figures.database_bytes,
        ),
        (
            "outbox_messages",
            "Rows that wait in the SQL outbox",
            figures.outbox_messages,
        ),
    ] {
        metric(out, name, help, value)?;
    }
    for (name, help, ms) in [
        (
            "lease_duration_seconds",
            "Length of the node's lease, in seconds",
            figures.lease_ms,
        ),
        (
            "lease_remaining_seconds",
            "Time until the node's lease expires, in seconds",
            figures.lease_remaining_ms,
        ),
        (
            "outbox_oldest_age_seconds",
            "Age of the oldest row in the SQL outbox, in seconds",
            figures.outbox_oldest_age_ms,
        ),
    ] {
        metric(out, name, help, ms as f64 / 1e3)?;
    }
    let help = "Write-ahead log that the slowest replica has not flushed, in bytes";
    figures.replication_lag_bytes.map_or(Ok(()), |lag| {
        metric(out, "database_replication_lag_bytes", help, lag)
    })
}
