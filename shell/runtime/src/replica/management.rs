//! Presents the replica set to the management API.

use super::membership::{Departure, Membership};
use packhorse_api::replicas::{ReplicaMember, ReplicaRole, ReplicaSetStatus};
use packhorse_api::status::AlarmLine;
use packhorse_broker::Alarm;
use packhorse_http::{Connecting, RelayedClient, ReplicaCommand, ReplicaSet, Stream};
use packhorse_replica::{MemberReport, Origin, Reloaded, Report, Role};

impl ReplicaSet for Membership {
    fn status(&self) -> ReplicaSetStatus {
        let report = self.member.report();
        let alarms = report.alarms.into_iter().map(|alarm| AlarmLine {
            code: alarm.code.into(),
            text: alarm.text,
        });

        ReplicaSetStatus {
            name: report.name,
            leader: report.leader,
            term: report.term,
            tolerated_failures: report.tolerated_failures as u64,
            members: report.members.into_iter().map(describe).collect(),
            alarms: alarms.collect(),
        }
    }

    fn alarms(&self) -> Vec<Alarm> {
        let alarms = self.member.report().alarms.into_iter();
        let alarms = alarms.map(|alarm| Alarm {
            code: alarm.code,
            text: alarm.text,
        });
        alarms.collect()
    }

    fn is_ready(&self) -> bool {
        self.member.is_ready()
    }

    fn serves(&self) -> bool {
        self.member.serves() && self.tenure.get().is_some_and(|tenure| tenure.has_lease())
    }

    fn has_other_leader(&self) -> bool {
        self.member.other_leader().is_some()
    }

    fn may_have_users(&self) -> bool {
        self.member.may_have_users()
    }

    fn reload_others(&self) -> Vec<(String, Reloaded)> {
        self.member.reload_others()
    }

    fn connect_to_leader(&self, client: RelayedClient) -> Connecting<'_> {
        let origin = Origin {
            peer: client.peer,
            local: client.local,
            is_encrypted: client.is_encrypted,
        };
        Box::pin(async move {
            let stream = self.member.open_relay("http", origin).await?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn execute(&self, command: ReplicaCommand) -> Result<(), String> {
        match command {
            ReplicaCommand::Add { name, address } => {
                self.member.add(format!("{name}={address}").parse()?)
            }
            ReplicaCommand::Remove { name } => self.member.remove(&name),
            ReplicaCommand::HandOver { to } => {
                check_successor(&self.member.report(), to.as_deref())?;
                self.depart(Departure::HandOver { successor: to })
            }
            ReplicaCommand::SkipDamage if self.member.skip_damage() => Ok(()),
            ReplicaCommand::SkipDamage => Err("no queue waits for a damaged message".into()),
            ReplicaCommand::Dissolve => {
                if let Some(why) = self.member.suspicion() {
                    return Err(format!(
                        "the leader's copy may be damaged: {why}; wait until the alarm replica-damage has ended, or hand over first"
                    ));
                }
                self.depart(Departure::Dissolve)
            }
        }
    }
}

fn describe(report: MemberReport) -> ReplicaMember {
    ReplicaMember {
        name: report.member.name,
        address: report.member.address,
        role: match report.role {
            Role::Leader => ReplicaRole::Leader,
            Role::Follower => ReplicaRole::Follower,
            Role::CatchingUp => ReplicaRole::CatchingUp,
            Role::Unreachable => ReplicaRole::Unreachable,
        },
        applied: report.applied,
        lag_entries: report.lag_entries,
        lag_bytes: report.lag_bytes,
        free_bytes: report.free_bytes,
        problem: report.problem,
    }
}

/// Checks that the named member, or else any, can take over.
fn check_successor(report: &Report, name: Option<&str>) -> Result<(), String> {
    let chosen = report
        .members
        .iter()
        .find(|member| Some(member.member.name.as_str()) == name);
    if let Some(chosen) = chosen
        && chosen.lacks_space_to_lead
        && chosen.role == Role::Follower
    {
        let name = &chosen.member.name;
        return Err(format!(
            "member {name} is low on disk space, so producers would stop"
        ));
    }

    if let Some(chosen) = chosen
        && chosen.is_too_old
    {
        let name = &chosen.member.name;
        return Err(format!(
            "member {name} runs a release that cannot open the journal; upgrade it"
        ));
    }

    let can_take_over = |other: &MemberReport| {
        other.role == Role::Follower
            && !other.is_too_old
            && name.is_none_or(|name| name == other.member.name)
    };
    if report.members.iter().any(can_take_over) {
        return Ok(());
    }

    Err(match name {
        Some(name) if name == report.name => format!("member {name} already leads"),
        Some(name) => format!("member {name} is unreachable or catching up, so it cannot lead"),
        None => "all other members are unreachable or catching up".into(),
    })
}
