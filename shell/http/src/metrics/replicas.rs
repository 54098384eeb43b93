//! Metrics of a replica set, as this member sees it.

use super::{labeled, metric};
use packhorse_api::replicas::{ReplicaRole, ReplicaSetStatus};
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;

/// The values of one scrape.
#[derive(Debug, Default)]
pub(crate) struct ReplicaSeries {
    is_leader: bool,
    term: u64,
    tolerated_failures: u64,
    members: Vec<MemberSeries>,
}

#[derive(Debug)]
struct MemberSeries {
    name: String,
    is_up: bool,
    lag_entries: Option<u64>,
    lag_bytes: Option<u64>,
    free_bytes: Option<u64>,
}

impl ReplicaSeries {
    pub(crate) fn of(status: ReplicaSetStatus) -> ReplicaSeries {
        let is_leader = status.leader.as_ref() == Some(&status.name);
        let members = status.members.into_iter().map(|member| MemberSeries {
            name: member.name,
            is_up: member.role != ReplicaRole::Unreachable,
            lag_entries: member.lag_entries,
            lag_bytes: member.lag_bytes,
            free_bytes: member.free_bytes,
        });

        ReplicaSeries {
            is_leader,
            term: status.term,
            tolerated_failures: status.tolerated_failures,
            members: members.collect(),
        }
    }

    pub(super) fn encode(&self, out: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 if this member leads its replica set, otherwise 0";
        metric(out, "replica_leader", help, u64::from(self.is_leader))?;

        let help = "Election term of the replica set, which increases with each election";
        metric(out, "replica_term", help, self.term)?;

        let help = "Members of the replica set that may still fail while a majority with enough disk space remains";
        metric(
            out,
            "replica_tolerated_failures",
            help,
            self.tolerated_failures,
        )?;

        let help = "1 if this member reaches the named member of its replica set, otherwise 0";
        self.encode_members(out, "replica_member_up", help, |member| {
            Some(u64::from(member.is_up))
        })?;

        let help = "Changes that a member is behind the most advanced one; absent if unknown";
        self.encode_members(out, "replica_member_lag_entries", help, |member| {
            member.lag_entries
        })?;

        let help = "Size of the changes that a member is behind, in bytes; absent if unknown";
        self.encode_members(out, "replica_member_lag_bytes", help, |member| {
            member.lag_bytes
        })?;

        let help = "Free space of a member's disk, in bytes; absent if unknown";
        self.encode_members(out, "replica_member_free_bytes", help, |member| {
            member.free_bytes
        })
    }

    /// Encodes a series for each member that has a value.
    fn encode_members(
        &self,
        out: &mut DescriptorEncoder<'_>,
        name: &str,
        help: &str,
        value: fn(&MemberSeries) -> Option<u64>,
    ) -> fmt::Result {
        let members = self.members.iter();
        let mut values = members.filter_map(|member| Some((member.name.as_str(), value(member)?)));
        labeled(out, name, help, "member", &mut values)
    }
}
