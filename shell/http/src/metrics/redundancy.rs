//! Metrics of a node's processes and of its database.

use super::{labeled, metric};
use packhorse_api::status::Redundancy;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

pub(super) fn encode(
    out: &mut DescriptorEncoder<'_>,
    mode: &str,
    redundancy: &Redundancy,
) -> fmt::Result {
    let help = "Address of the node's holder as a label; the value is always 1";
    labeled(
        out,
        "holder_info",
        help,
        "address",
        &mut redundancy.holder.iter().map(|address| (&**address, 1)),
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
            redundancy.standbys.len() as u64,
        ),
        (
            "database_replicas",
            "Connected replicas of the database",
            redundancy.replicas,
        ),
        (
            "database_synchronous_replicas",
            "Connected replicas that can confirm a commit",
            redundancy.synchronous_replicas,
        ),
        (
            "database_size_bytes",
            "Size of the whole database, in bytes",
            redundancy.database_bytes,
        ),
        (
            "outbox_messages",
            "Rows that wait in the SQL outbox",
            redundancy.outbox_messages,
        ),
    ] {
        metric(out, name, help, value)?;
    }

    for (name, help, ms) in [
        (
            "lease_duration_seconds",
            "Length of the node's lease, in seconds",
            redundancy.lease_ms,
        ),
        (
            "lease_remaining_seconds",
            "Time until the node's lease expires, in seconds",
            redundancy.lease_remaining_ms,
        ),
        (
            "outbox_oldest_age_seconds",
            "Age of the oldest row in the SQL outbox, in seconds",
            redundancy.outbox_oldest_age_ms,
        ),
    ] {
        metric(out, name, help, ms as f64 / 1e3)?;
    }

    let help = "Write-ahead log that the slowest replica has not flushed, in bytes";
    if let Some(lag) = redundancy.replication_lag_bytes {
        metric(out, "database_replication_lag_bytes", help, lag)?;
    }
    Ok(())
}
