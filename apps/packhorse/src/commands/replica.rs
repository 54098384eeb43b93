//! `packhorse replica`.

use super::network::pause;
use crate::client::http::{Answer, Method, body, call, exchange, get, request};
use crate::client::options::Online;
use crate::client::url::encode;
use crate::output::table::Table;
use crate::output::{self, escape, fail};
use crate::{CommandResult, End};
use clap::Subcommand;
use packhorse_api::replicas::{HandOverArguments, MemberArguments, ReplicaSetStatus};
use packhorse_replica::MemberAddress;
use packhorse_runtime::UsersFile;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const STATUS: &str = "/api/v1/replicas";
const MEMBERS: &str = "/api/v1/replicas/members";
const HAND_OVER: &str = "/api/v1/replicas/hand-over";
const SKIP_DAMAGE: &str = "/api/v1/replicas/skip-damage";
const DISSOLVE: &str = "/api/v1/replicas/dissolve";

const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit of one request for the status during a hand-over.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);

const RECOVERY_CONSEQUENCES: &str = "\
What only the lost members had may be missing: messages, acknowledgements and XA decisions, even if they were confirmed.
A recovered directory counts as a restored backup. Start it without --replicas as a single broker, or found a new set \
with --replicas and two empty members.
The old members must never be started again with their data, unless this directory is a copy of a set that goes on.";

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Show the leader, each member's lag, and how many more failures the set tolerates
    Status(Online),
    /// Add a member, or change the address of one that is down
    ///
    /// A new member can then be started with an empty data directory.
    Add {
        /// Its name, and the address at which the other members reach it
        #[arg(value_name = "NAME=HOST:PORT")]
        member: MemberAddress,
        #[command(flatten)]
        online: Online,
    },
    /// Remove a member
    Remove {
        /// Name of the member
        name: String,
        #[command(flatten)]
        online: Online,
    },
    /// Make another member the leader, and wait up to 30 seconds until it leads
    ///
    /// The leader shuts its broker down gracefully, so clients must reconnect. The exit code is 1 if another member
    /// than the chosen one is elected.
    HandOver {
        /// The member that is to lead; by default the leader chooses a follower
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
        #[command(flatten)]
        online: Online,
    },
    /// Set damaged messages aside, instead of waiting for a member that may have them intact
    SkipDamage {
        /// Confirm that later messages overtake the damaged ones
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        online: Online,
    },
    /// Turn the set back into a single broker
    ///
    /// The leader stops, and its data directory becomes that of a single broker, to be started without --replicas.
    /// The other members stop too.
    Dissolve {
        /// Confirm that all members stop, and that only one copy of the data remains in use
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        online: Online,
    },
    /// Continue from a stopped survivor after the majority is lost for good
    ///
    /// Without --force, this prints the term and the index of the member's last change and exits with 1. Run that on each
    /// survivor, and recover the one with the highest term, and among those the highest index.
    ///
    /// Messages, acknowledgements and XA decisions that only the lost members had are missing afterwards. The
    /// directory then counts as a restored backup: it serves as a single broker, or founds a new set with --replicas
    /// and two empty members. The old members must never be started again with their data.
    ///
    /// The exit code is 65 if the directory cannot be recovered, 66 if it is in use, and 70 if a file cannot be read
    /// or written.
    Recover {
        /// Data directory of the stopped member
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Convert the directory, and accept that confirmed changes may be missing
        #[arg(long)]
        force: bool,
    },
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    match verb {
        Verb::Status(online) => get(online, STATUS, print_status),
        Verb::Add { member, online } => add(member, online),
        Verb::Remove { name, online } => remove(name, online),
        Verb::HandOver { to, online } => hand_over(to.as_deref(), online),
        Verb::SkipDamage { force, online } => skip_damage(*force, online),
        Verb::Dissolve { force, online } => dissolve(*force, online),
        Verb::Recover { data, force } => recover(data, *force),
    }
}

fn print_status(answer: Answer<ReplicaSetStatus>) {
    let set = answer.body;
    outln!(
        "leader: {}",
        escape(set.leader.as_deref().unwrap_or("none"))
    );
    outln!("term: {}", set.term);
    outln!("tolerated failures: {}", set.tolerated_failures);
    outln!("as seen by: {}\n", escape(&set.name));

    let mut table = Table::new(&[
        "MEMBER",
        "ADDRESS",
        "ROLE",
        "APPLIED",
        "LAG",
        "LAG BYTES",
        "FREE BYTES",
        "PROBLEM",
    ]);
    for member in &set.members {
        table.row(cells![
            member.name,
            member.address,
            member.role.to_string(),
            member.applied,
            member.lag_entries,
            member.lag_bytes,
            member.free_bytes,
            member.problem
        ]);
    }
    table.print();

    for alarm in &set.alarms {
        outln!("ALARM {}: {}", escape(&alarm.code), escape(&alarm.text));
    }
}

/// Returns the value of `--replicas` that describes a set.
fn member_list(set: &ReplicaSetStatus) -> String {
    let members = set.members.iter();
    let members = members.map(|member| format!("{}={}", member.name, member.address));
    escape(&Vec::from_iter(members).join(",")).into_owned()
}

fn add(member: &MemberAddress, online: &Online) -> CommandResult {
    let name = &member.name;
    let arguments = body(&MemberArguments {
        name: Some(name.clone()),
        address: Some(member.address.clone()),
    });

    let show = |answer: Answer<ReplicaSetStatus>| {
        let members = member_list(&answer.body);
        outln!(
            "member {name} added; start it with its data directory, or an empty one, and --node {name} --replicas {members}"
        );
        outln!("give the other members the same list before their next start");
    };
    request(online, Method::POST, MEMBERS, &arguments, show)
}

fn remove(name: &str, online: &Online) -> CommandResult {
    let path = format!("{MEMBERS}/{}", encode(name));
    let show = |answer: Answer<ReplicaSetStatus>| {
        let members = member_list(&answer.body);
        outln!("member {} removed; stop it if it still runs", escape(name));
        outln!("give the other members --replicas {members} before their next start");
    };
    request(online, Method::DELETE, &path, "", show)
}

fn hand_over(to: Option<&str>, online: &Online) -> CommandResult {
    let arguments = body(&HandOverArguments {
        to: to.map(str::to_owned),
    });
    let reply = call(online, Method::POST, HAND_OVER, &arguments)?;
    // Only the leader accepts the request.
    let former = reply.decode::<ReplicaSetStatus>()?.body.name;

    let started = Instant::now();
    while started.elapsed() < HAND_OVER_TIMEOUT {
        if let Some((leader, response)) = poll_leader(online)
            && leader != former
        {
            if online.json {
                output::write(&response);
            } else {
                outln!("member {} leads", escape(&leader));
            }
            if let Some(chosen) = to.filter(|chosen| *chosen != leader) {
                return Err(End::Refused(format!(
                    "member {chosen} was not elected, and member {leader} leads instead; see `packhorse replica status`"
                )));
            }
            return Ok(());
        }
        pause();
    }

    Err(End::Refused(format!(
        "no other member was seen to take over from {former} within {HAND_OVER_TIMEOUT:?}; see `packhorse replica status`"
    )))
}

/// Returns the leader's name, and the response that has it. A failure counts as no leader, because
/// the member that is asked may be the one that is shutting its broker down.
fn poll_leader(online: &Online) -> Option<(String, Vec<u8>)> {
    let (_, response) = exchange(online, &Method::GET, STATUS, "", POLL_TIMEOUT).ok()?;
    let set: ReplicaSetStatus = serde_json::from_slice(&response).ok()?;
    Some((set.leader?, response))
}

fn skip_damage(is_confirmed: bool, online: &Online) -> CommandResult {
    if !is_confirmed {
        let why = "later messages would overtake the damaged ones, which a missing member may have intact; \
                   repeat the command with --force to accept that";
        return Err(End::Refused(why.into()));
    }

    let show = |_: Answer<ReplicaSetStatus>| outln!("the damaged messages are set aside");
    request(online, Method::POST, SKIP_DAMAGE, "{}", show)
}

fn dissolve(is_confirmed: bool, online: &Online) -> CommandResult {
    if !is_confirmed {
        let why = "dissolving stops all members, and the leader's data directory becomes that of a single broker, \
                   to be started without --replicas; repeat the command with --force to do that";
        return Err(End::Refused(why.into()));
    }

    let show = |answer: Answer<ReplicaSetStatus>| {
        let leader = escape(&answer.body.name);
        outln!("the replica set is being dissolved, and all members stop");
        outln!(
            "once member {leader} has exited and logged that the set is dissolved, its data directory is that of a single broker; start it without --replicas"
        );
    };
    request(online, Method::POST, DISSOLVE, "{}", show)
}

fn recover(data: &Path, is_confirmed: bool) -> CommandResult {
    let dir = UsersFile::new(data).dir().to_path_buf();
    let is_dry_run = !is_confirmed;
    let recovered = packhorse_replica::recover(&dir, is_dry_run).map_err(|end| {
        let code = match &end {
            packhorse_replica::End::Data(_) => 65,
            packhorse_replica::End::InUse(_) => 66,
            _ => 70,
        };
        fail(code, &end.to_string())
    })?;

    outln!(
        "last change: term {}, index {}",
        recovered.last_term,
        recovered.last_index
    );
    outln!("{RECOVERY_CONSEQUENCES}");
    if !recovered.is_converted {
        let why = "nothing was recovered; repeat the command with --force on the survivor with the highest term, and among those the highest index";
        return Err(End::Refused(why.into()));
    }

    outln!("recovered {}", escape(&dir.to_string_lossy()));
    Ok(())
}
