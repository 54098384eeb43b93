//! The meaning of conditions and operations, including what a deletion takes with it.

use super::deletions::Deletion;
use super::records::End;
use super::{Applied, Change, State};
use crate::{
    Command, Condition, Disposal, Exchange, ExchangeBinding, Holder, Key, Kind, Lease, Operation,
    Outcome, Proposal, Record, fence, parse_hex,
};
use bytes::Bytes;
use packhorse_lane::wire::Wire;
use packhorse_model::{Address, BrokerId, FullName, host_prefix};

/// Applies the commands of one proposer, and collects their changes.
pub(super) struct Execution<'a> {
    state: &'a mut State,
    /// `None` outside a log.
    proposer: Option<Holder>,
    applied: Applied,
}

impl Execution<'_> {
    pub(super) fn of_command(state: &mut State, command: &Command) -> (Outcome, Applied) {
        let mut execution = Execution {
            state,
            proposer: None,
            applied: Applied::default(),
        };
        let outcome = execution.run(command);
        (outcome, execution.applied)
    }

    pub(super) fn of_proposal(state: &mut State, proposal: &Proposal) -> Applied {
        let proposer = Holder {
            node: proposal.node,
            run: proposal.run,
        };
        let mut execution = Execution {
            state,
            proposer: Some(proposer),
            applied: Applied::default(),
        };

        execution.begin_run(proposer);
        let outcomes = Vec::from_iter(
            proposal
                .commands
                .iter()
                .map(|command| execution.run(command)),
        );
        execution.renew(proposal, outcomes);

        execution.applied.has_commands = !proposal.commands.is_empty();
        execution.applied
    }

    /// Ends the claims of the node's earlier run, if this is the first proposal of a new one.
    fn begin_run(&mut self, proposer: Holder) {
        let node = self.state.nodes.entry(proposer.node).or_default();
        if node.run == proposer.run {
            return;
        }

        node.run = proposer.run;
        node.is_stopped = false;
        self.applied.has_changed_nodes = true;
        self.end_claims(proposer.node, Disposal::DeadLetter);
    }

    fn renew(&mut self, proposal: &Proposal, outcomes: Vec<Outcome>) {
        let is_member = self.state.is_member(proposal.node);
        let node = self.state.nodes.entry(proposal.node).or_default();
        node.sequence = proposal.sequence;
        node.applied = proposal.applied;
        node.outcomes = outcomes;

        if !is_member || node.is_stopped {
            // Without a lease, nothing would ever end what this proposal has claimed.
            self.end_claims(proposal.node, Disposal::DeadLetter);
        } else if node.lease != proposal.lease {
            node.lease = proposal.lease;
            self.applied.has_changed_nodes = true;
        }
    }

    fn run(&mut self, command: &Command) -> Outcome {
        if let Some(index) = command
            .conditions
            .iter()
            .position(|condition| !self.holds(condition))
        {
            return Outcome::Rejected(index as u32);
        }

        for operation in &command.operations {
            self.perform(operation);
        }
        Outcome::Accepted
    }

    fn get(&self, key: &Key) -> Option<&Record> {
        self.state.get(key.kind, &key.name)
    }

    fn holds(&self, condition: &Condition) -> bool {
        match condition {
            Condition::Absent(key) => self.get(key).is_none(),
            Condition::Exists(key) => self.get(key).is_some(),
            Condition::Generation { key, generation } => self
                .get(key)
                .is_some_and(|record| record.generation == *generation),
            Condition::Revision { key, revision } => self
                .get(key)
                .is_some_and(|record| record.revision == *revision),
            Condition::Value { key, value } => {
                self.get(key).is_some_and(|record| record.value == *value)
            }
            Condition::Claimable(key) => {
                self.proposer.is_none()
                    || self
                        .get(key)
                        .is_none_or(|record| record.holder == self.proposer)
            }
            Condition::NoBindings(exchange) => !self.has_bindings(exchange),
            Condition::FewerThan {
                kind,
                prefix,
                limit,
            } => {
                let limit = *limit as usize;
                self.state.list(*kind, prefix).take(limit).count() < limit
            }
            Condition::NoLease(node) => self.state.lease(*node) == Lease::None,
        }
    }

    fn has_bindings(&self, exchange: &str) -> bool {
        self.state
            .records
            .bindings(End::Source, exchange)
            .next()
            .is_some()
    }

    fn perform(&mut self, operation: &Operation) {
        match operation {
            Operation::PutIfAbsent { key, .. } if self.get(key).is_some() => {}
            Operation::Put { key, value } | Operation::PutIfAbsent { key, value } => {
                let holder = self.get(key).and_then(|record| record.holder);
                self.put(key, value.clone(), holder);
            }
            Operation::Claim { key, value } => self.put(key, value.clone(), self.proposer),
            Operation::Delete { key, disposal } => self.delete(key.clone(), *disposal),
            Operation::Expire { node, sequence } => {
                if let Some(known) = self.state.node(*node)
                    && known.sequence == *sequence
                    && matches!(known.lease, Lease::Limited { .. })
                {
                    self.end_lease(*node, Disposal::DeadLetter);
                }
            }
            Operation::Stop {
                has_prepared_branches,
            } => {
                if let Some(proposer) = self.proposer {
                    let node = self.state.nodes.entry(proposer.node).or_default();
                    node.is_stopped = true;
                    node.has_prepared_branches = *has_prepared_branches;
                    self.end_lease(proposer.node, Disposal::DeadLetter);
                }
            }
        }
    }

    fn put(&mut self, key: &Key, value: Bytes, holder: Option<Holder>) {
        let change = self.state.set(key, value, holder);
        self.applied.changes.push(change);
        self.applied.has_changed_nodes |=
            key.kind == Kind::Node && !fence::is_fence(key.kind, &key.name);
    }

    fn end_lease(&mut self, node: BrokerId, disposal: Disposal) {
        if let Some(known) = self.state.nodes.get_mut(&node) {
            known.lease = Lease::None;
            known.lease_end_revision = self.state.last_revision;
        }
        self.applied.has_changed_nodes = true;
        self.end_claims(node, disposal);
    }

    fn end_claims(&mut self, node: BrokerId, disposal: Disposal) {
        for key in Vec::from_iter(self.state.records.claims_of(node).cloned()) {
            self.delete(key, disposal);
        }
    }

    /// Deletes a record and its dependents. A chain of auto-delete exchanges can be of any length,
    /// so this does not recurse.
    fn delete(&mut self, key: Key, disposal: Disposal) {
        let mut pending = vec![key];
        while let Some(key) = pending.pop() {
            let old = self.state.records.remove(&key);
            self.add_dependents(&key, old.as_ref(), &mut pending);

            let Some(old) = old else {
                continue;
            };
            if key.kind.has_messages() {
                self.remember(&key, old.generation, disposal);
            }
            if key.kind == Kind::Node
                && let Some(node) = parse_hex(&key.name)
            {
                self.end_lease(node, Disposal::DeadLetter);
                self.state.deletions.forget(node, u64::MAX);
            }
            self.applied.changes.push(Change {
                key,
                old: Some(old),
                disposal: Some(disposal),
            });
        }
    }

    /// Appends the records that end together with `key`, whose record was `old`.
    fn add_dependents(&mut self, key: &Key, old: Option<&Record>, pending: &mut Vec<Key>) {
        let records = &self.state.records;
        let name = key.name.as_str();
        if key.kind.has_messages() {
            pending.push(key.pause());
        }

        match key.kind {
            Kind::Queue => {
                pending.push(Key::new(Kind::DeclaredQueue, name));
                pending.push(key.home());
                pending.extend(records.bindings(End::TargetQueue, name));
                pending.extend(self.anycast_rule(name));
            }
            Kind::Subscription => pending.push(key.home()),
            // The claim on a declaration stands for the whole exclusive queue.
            Kind::DeclaredQueue if old.is_some_and(|record| record.holder.is_some()) => {
                pending.push(Key::new(Kind::Queue, name));
            }
            Kind::Exchange => {
                pending.extend(records.bindings(End::Source, name));
                pending.extend(records.bindings(End::TargetExchange, name));
            }
            Kind::Binding => pending.extend(old.and_then(|binding| self.unused_source(binding))),
            // The default host always exists. Its record has only its settings.
            Kind::VirtualHost if name != "/" => {
                let prefix = host_prefix(name);
                for kind in [
                    Kind::Queue,
                    Kind::DeclaredQueue,
                    Kind::Home,
                    Kind::Exchange,
                    Kind::Policy,
                ] {
                    pending.extend(
                        records
                            .list(kind, &prefix)
                            .map(|(name, _)| Key::new(kind, name)),
                    );
                }
                pending.extend(records.bindings_in(&prefix));
                self.trim_rules(&prefix, pending);
            }
            _ => {}
        }
    }

    /// Returns the forwarding rule that puts a queue on an address. It has the queue's name, and the
    /// target `ADDRESS::QUEUE`.
    fn anycast_rule(&self, queue: &str) -> Option<Key> {
        let mut value = &self.state.get(Kind::Forward, queue)?.value[..];
        let (source, targets) = <(&str, Vec<&str>)>::get(&mut value).ok()?;
        let address = source.strip_prefix("queue://")?;

        let is_anycast = targets == [format!("{address}::{queue}")];
        is_anycast.then(|| Key::new(Kind::Forward, queue))
    }

    /// Returns the auto-delete exchange whose last binding this was.
    fn unused_source(&self, binding: &Record) -> Option<Key> {
        let source = ExchangeBinding::decode(&binding.value).ok()?.source;
        let exchange = Exchange::decode(&self.state.get(Kind::Exchange, &source)?.value).ok()?;
        let is_unused = exchange.auto_delete && !self.has_bindings(&source);
        is_unused.then(|| Key::new(Kind::Exchange, &source))
    }

    /// Removes a virtual host's addresses from the forwarding rules. A rule that loses its source
    /// or its last target is appended to `pending`.
    fn trim_rules(&mut self, prefix: &str, pending: &mut Vec<Key>) {
        let is_in_host = |text: &str| {
            Address::parse(text)
                .is_ok_and(|address| FullName::parse(address.name().as_str()).is_in(prefix))
        };
        let rules = self.state.list(Kind::Forward, "");
        let rules = Vec::from_iter(
            rules.map(|(name, rule)| (Key::new(Kind::Forward, name), rule.value.clone())),
        );

        for (key, value) in rules {
            let mut other_fields = &value[..];
            let Ok((source, mut targets)) = <(&str, Vec<&str>)>::get(&mut other_fields) else {
                continue;
            };
            let count = targets.len();
            targets.retain(|target| !is_in_host(target));

            if is_in_host(source) || targets.is_empty() {
                pending.push(key);
            } else if targets.len() < count {
                let mut trimmed = (source, targets).encode();
                trimmed.extend_from_slice(other_fields);
                self.put(&key, trimmed.into(), None);
            }
        }
    }

    /// Remembers a deletion for each member that may know the generation.
    fn remember(&mut self, key: &Key, generation: u64, disposal: Disposal) {
        let state = &mut *self.state;
        if generation <= state.founding_revision && disposal != Disposal::Keep {
            state.deletions.insert_inherited((key.clone(), generation));
        }

        for (&id, node) in &state.nodes {
            let may_know = node.lease != Lease::None
                || (generation <= node.lease_end_revision && state.is_member(id));
            if may_know {
                let deletion = Deletion {
                    position: state.position,
                    disposal,
                };
                state
                    .deletions
                    .insert(id, (key.clone(), generation), deletion);
            }
        }
    }
}
