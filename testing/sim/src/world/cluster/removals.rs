//! An operator who purges and deletes the shared queue across the cluster, in each scope of the management API.
//!
//! The simulator has no HTTP layer, so this module takes its place. It sends the calls of the broker's [`Coordinator`]
//! between the nodes as management requests, and carries out its decision.

mod nodes;

use super::{Request, World, query};
use crate::draw::Draw;
use crate::plan::Settings;
use crate::plan::cluster::has_removals;
use crate::verdict::{Breach, RemovalTotals};
use nodes::{Call, NodeApis};
use packhorse_broker::coordinator::{Coordinator, Counts, Decision, NodeResult, Operation, Scope};
use packhorse_broker::{Command, ManagementCommand, ManagementReply, RemovalLimits, Reply};
use packhorse_catalog::Unavailable;
use packhorse_history::Event;
use packhorse_workload::cluster::QUEUE;
use std::collections::BTreeMap;
use std::task::Poll;

/// How long a node may take to answer. Some partitions and pauses are shorter, and some longer.
const CALL_TIMEOUT_MS: u64 = 1_000;

/// A count in the history that exceeds the messages of any world.
const ANY_NUMBER: u64 = u32::MAX as u64;

/// The purges and deletions of one world.
#[derive(Debug)]
pub(in crate::world) struct Removals {
    draw: Draw,
    running: Vec<Removal>,
    apis: NodeApis,
    /// The deletions without force whose outcome is unknown. They may take effect until the cluster has healed.
    undecided: Vec<HistoryEntry>,
    pub(in crate::world) totals: RemovalTotals,
}

/// One purge or deletion.
#[derive(Debug)]
struct Removal {
    number: u64,
    /// The node that the operator has asked.
    host: usize,
    members: Vec<String>,
    operation: Operation,
    scope: Scope<String>,
    coordinator: Coordinator<String, Counts>,
    /// What each node that was asked has answered, to check the coordinator against.
    results: BTreeMap<String, NodeResult<Counts>>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Holds the calls that have no result yet, each with its node.
    Asking(Vec<(String, Request)>),
    Deleting(Request, Deletion),
}

/// The command that deletes the queue, after the nodes have counted.
#[derive(Clone, Copy, Debug)]
struct Deletion {
    entry: HistoryEntry,
    is_forced: bool,
    /// A fault has begun meanwhile. A node that then misses the broker's recount is reported with its first count,
    /// although it may have removed more.
    is_disturbed: bool,
}

impl Removals {
    /// Returns `None` unless the seed asks for removals.
    pub(in crate::world) fn of(settings: &Settings) -> Option<Removals> {
        if !has_removals(settings.seed) {
            return None;
        }

        Some(Removals {
            draw: Draw::new(settings.seed, 109),
            running: Vec::new(),
            apis: NodeApis::default(),
            undecided: Vec::new(),
            totals: RemovalTotals::default(),
        })
    }

    /// May begin a purge or a deletion on a random node, more often during a partition.
    pub(super) fn maybe_begin(world: &mut World, is_partitioned: bool) {
        let Some(mut removals) = world.removals.take() else {
            return;
        };

        removals.apis.listen(world);
        let percent = if is_partitioned { 50 } else { 12 };
        if removals.draw.chance(percent) {
            removals.begin(world, is_partitioned);
        }
        world.removals = Some(removals);
    }

    /// Notes that a fault or a partition has begun.
    pub(in crate::world) fn on_fault(&mut self) {
        for removal in &mut self.running {
            if let Stage::Deleting(_, deletion) = &mut removal.stage {
                deletion.is_disturbed = true;
            }
        }
    }

    /// Acts on the replies that have arrived.
    pub(in crate::world) fn read_replies(world: &mut World) {
        let Some(mut removals) = world.removals.take() else {
            return;
        };

        removals.apis.read_replies(world);
        for removal in std::mem::take(&mut removals.running) {
            if let Some(unfinished) = removals.advance(world, removal) {
                removals.running.push(unfinished);
            }
        }
        world.removals = Some(removals);
    }

    /// Returns whether all removals have ended. If so, the nodes ignore any call that still arrives.
    pub(super) fn try_finish(world: &mut World) -> bool {
        let Some(removals) = &mut world.removals else {
            return true;
        };
        if !removals.running.is_empty() || !removals.apis.try_close() {
            return false;
        }

        removals.totals.uncounted += removals.apis.uncounted_purges;
        for entry in std::mem::take(&mut removals.undecided) {
            entry.complete(world, 0);
        }
        true
    }

    fn begin(&mut self, world: &mut World, is_partitioned: bool) {
        let host = self.draw.below(world.hosts.len());
        let Some(members) = list_members(world, host) else {
            return;
        };

        let scope = match self.draw.below(3) {
            0 => Scope::Node(members[self.draw.below(members.len())].clone()),
            1 => Scope::Reachable,
            _ => Scope::All,
        };
        let operation = if self.draw.chance(50) {
            self.totals.purges += 1;
            Operation::Change
        } else {
            self.totals.deletions += 1;
            Operation::Delete {
                force: self.draw.chance(70),
            }
        };
        self.totals.in_partition += u64::from(is_partitioned);

        let number = self.totals.purges + self.totals.deletions;
        let removal = Removal::begin(world, number, host, members, operation, scope);
        self.running.push(removal);
    }

    /// Returns the removal unless it has ended.
    fn advance(&mut self, world: &mut World, mut removal: Removal) -> Option<Removal> {
        match &mut removal.stage {
            Stage::Asking(calls) => {
                for (node, request) in std::mem::take(calls) {
                    match request.poll(world) {
                        Poll::Pending => calls.push((node, request)),
                        Poll::Ready(Some(reply)) => {
                            let result = result_of(reply);
                            removal.results.insert(node.clone(), result);
                            removal.coordinator.record(node, result);
                        }
                        // The coordinator has ended with its node's process.
                        Poll::Ready(None) => return None,
                    }
                }
                if calls.is_empty() {
                    return self.carry_out_decision(world, removal);
                }
            }
            Stage::Deleting(request, deletion) => {
                if let Poll::Ready(reply) = request.poll(world) {
                    self.on_deletion_ended(world, *deletion, reply);
                    return None;
                }
            }
        }
        Some(removal)
    }

    /// Returns what continues the removal, if anything does.
    fn carry_out_decision(&mut self, world: &mut World, mut removal: Removal) -> Option<Removal> {
        let decision = removal.coordinator.decide();
        world.note(|_| format!("removal {} has the decision {decision:?}", removal.number));
        if let Some(what) = removal.violation(&decision) {
            let what = format!("{:?} for {:?} {what}", removal.operation, removal.scope);
            world.breaches.push(Breach::new("scope", what));
        }

        match decision {
            Decision::Incomplete(_) => {
                self.totals.refused += 1;
                None
            }
            Decision::PurgeInstead(node) => {
                self.totals.limited_to_purge += 1;
                Some(Removal::begin(
                    world,
                    removal.number,
                    removal.host,
                    removal.members,
                    Operation::Change,
                    Scope::Node(node),
                ))
            }
            Decision::Proceed => {
                let Operation::Delete { force } = removal.operation else {
                    return None;
                };

                let mut command = Command::QueueDelete {
                    name: QUEUE.into(),
                    force,
                    by: None,
                };
                if let Scope::Node(node) = &removal.scope {
                    let limits = RemovalLimits {
                        node: Some(node.clone()),
                        ..RemovalLimits::default()
                    };

                    command = Command::ByOperator {
                        command: Box::new(command),
                        is_permanent: true,
                        limits,
                    };
                }

                let deletion = Deletion {
                    entry: HistoryEntry::begin_deletion(world),
                    is_forced: force,
                    is_disturbed: false,
                };
                let request = Request::send(world, removal.host, command);
                removal.stage = Stage::Deleting(request, deletion);
                Some(removal)
            }
        }
    }

    /// Records what a deletion may have removed. `reply` is `None` if the node's process has ended.
    fn on_deletion_ended(&mut self, world: &mut World, deletion: Deletion, reply: Option<Reply>) {
        let entry = deletion.entry;
        match reply {
            Some(Reply::Deleted { messages }) => {
                self.totals.deleted += 1;
                if !deletion.is_forced {
                    // Without force, a deletion must not remove a message, whatever it reports.
                    entry.complete(world, 0);
                } else if deletion.is_disturbed {
                    self.totals.uncounted += 1;
                    entry.complete(world, ANY_NUMBER);
                } else {
                    entry.complete(world, messages);
                }
            }
            // An unknown outcome has no code of its own. Any other refusal has deleted nothing.
            Some(Reply::Refused(refusal))
                if refusal.detail != Unavailable::OutcomeUnknown.to_string() =>
            {
                self.totals.refused += 1;
                entry.complete(world, 0);
            }
            Some(Reply::Refused(_)) | None if deletion.is_forced => self.totals.uncounted += 1,
            Some(Reply::Refused(_)) | None => self.undecided.push(entry),
            Some(other) => panic!("a deletion is answered with {other:?}"),
        }
    }
}

impl Removal {
    fn begin(
        world: &mut World,
        number: u64,
        host: usize,
        members: Vec<String>,
        operation: Operation,
        scope: Scope<String>,
    ) -> Removal {
        world.note(|_| format!("removal {number} is {operation:?} for {scope:?}"));
        let coordinator = Coordinator::new(operation, scope.clone(), members.clone());
        let call = match operation {
            Operation::Change => Call::Purge,
            Operation::Count | Operation::Delete { .. } => Call::Count,
        };

        let mut calls = Vec::new();
        for node in coordinator.nodes() {
            let ask = ManagementCommand::Ask {
                node: node.clone(),
                timeout_ms: CALL_TIMEOUT_MS,
                payload: call.encode().into(),
            };
            calls.push((node, Request::send(world, host, management(ask))));
        }

        Removal {
            number,
            host,
            members,
            operation,
            scope,
            coordinator,
            results: BTreeMap::new(),
            stage: Stage::Asking(calls),
        }
    }

    /// Describes how a decision exceeds the scope, or lacks a node that the scope depends on.
    fn violation(&self, decision: &Decision<String>) -> Option<String> {
        if let Decision::PurgeInstead(node) = decision
            && self.scope != Scope::Node(node.clone())
        {
            return Some(format!("becomes a purge of node {node}"));
        }
        if *decision != Decision::Proceed {
            return None;
        }

        for node in &self.members {
            let result = self.results.get(node).copied();
            if !self.may_proceed_with(node, result) {
                return Some(format!(
                    "proceeds although node {node} has the result {result:?}"
                ));
            }
        }
        None
    }

    /// Returns whether the scope allows a node's result, which is `None` if the node was not asked.
    fn may_proceed_with(&self, node: &str, result: Option<NodeResult<Counts>>) -> bool {
        let has_answered = result.is_some_and(|result| result != NodeResult::Silent);
        let is_unused = result == Some(NodeResult::Absent)
            || result == Some(NodeResult::Done(Counts::default()));

        match (&self.scope, self.operation) {
            (Scope::All, _) => has_answered,
            (Scope::Node(named), Operation::Change) if named == node => has_answered,
            (Scope::Node(_), Operation::Change) => result.is_none(),
            (Scope::Node(named), Operation::Delete { force: true }) => named == node || is_unused,
            _ => result.is_some(),
        }
    }
}

/// A deletion, or one node's purge, in the history. The checker lets it explain as many missing messages as it reports.
#[derive(Clone, Copy, Debug)]
struct HistoryEntry {
    operation: u64,
    deletes: bool,
}

impl HistoryEntry {
    fn begin_purge(world: &mut World) -> HistoryEntry {
        let deletes = false;
        HistoryEntry::begin(world, deletes)
    }

    fn begin_deletion(world: &mut World) -> HistoryEntry {
        let deletes = true;
        HistoryEntry::begin(world, deletes)
    }

    fn begin(world: &mut World, deletes: bool) -> HistoryEntry {
        let operation = world.operators.next_operation();
        let entry = HistoryEntry { operation, deletes };
        entry.record(world, None);
        entry
    }

    fn complete(self, world: &mut World, messages: u64) {
        self.record(world, Some(messages));
    }

    fn record(self, world: &mut World, messages: Option<u64>) {
        world.history().put(&Event::Purge {
            operation: self.operation,
            queue: QUEUE,
            deletes: self.deletes,
            messages,
        });
    }
}

fn management(command: ManagementCommand) -> Command {
    Command::Management(command)
}

fn management_reply(reply: Reply) -> Option<ManagementReply> {
    match reply {
        Reply::Management(reply) => Some(reply),
        _ => None,
    }
}

/// Returns the names of all nodes as `host` knows them, if that has joined the cluster.
fn list_members(world: &mut World, host: usize) -> Option<Vec<String>> {
    let reply = query(world, host, management(ManagementCommand::Nodes))?;
    let ManagementReply::Nodes {
        mut names,
        is_joining: false,
    } = management_reply(reply)?
    else {
        return None;
    };

    names.push(world.hosts[host].name.clone());
    Some(names)
}

fn result_of(reply: Reply) -> NodeResult<Counts> {
    match management_reply(reply) {
        Some(ManagementReply::Response(Ok(payload))) => nodes::decode_result(&payload),
        _ => NodeResult::Silent,
    }
}
