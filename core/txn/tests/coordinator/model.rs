//! Property tests. Random verbs, disconnects, timeouts and crashes are compared with a naive model.
//! The same steps also run with random delays and are checked against the log.

use crate::rig::{World, control, xid};
use packhorse_model::{ConnectionId, QueueId, TxnId, Xid};
use packhorse_txn::state::Verb;
use packhorse_txn::{Cause, Code, Control, Input, OperatorAction, Reply, TxStatus};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

/// One step of a random history.
#[derive(Clone, Debug)]
enum Step {
    /// A client sends a verb for a branch.
    Verb(u8, u8, Verb),
    /// A client works in a branch. The flag makes the work non-persistent.
    Work(u8, u8, bool),
    /// An operation of a branch fails.
    Fail(u8),
    LoseConnection(u8),
    LoseControl(u8),
    /// This many milliseconds pass.
    Pass(u16),
    /// An operator acts on a branch; see [`act`].
    Operate(u8, u8),
    Declare(u8),
    /// Ends a local transaction. The flags ask for a rollback and for a token.
    Discharge(u8, bool, bool),
    Status(u8),
    Crash,
    /// A message in transit arrives.
    Arrive(u8),
    /// Some more batches become durable.
    Flush(u8),
    /// Whether the disk is full.
    Space(bool),
}

fn verb() -> impl Strategy<Value = Verb> {
    prop_oneof![
        6 => Just(Verb::Start),
        2 => Just(Verb::Join),
        2 => Just(Verb::Resume),
        6 => Just(Verb::End),
        2 => Just(Verb::Suspend),
        1 => Just(Verb::Fail),
        6 => Just(Verb::Prepare),
        4 => Just(Verb::Commit),
        2 => Just(Verb::CommitOnePhase),
        3 => Just(Verb::Rollback),
        2 => Just(Verb::Forget),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        30 => (0..4u8, 0..3u8, verb()).prop_map(|(who, x, verb)| Step::Verb(who, x, verb)),
        10 => (0..4u8, 0..3u8, any::<bool>()).prop_map(|(who, x, volatile)| Step::Work(who, x, volatile)),
        1 => (0..3u8).prop_map(Step::Fail),
        1 => (0..4u8).prop_map(Step::LoseConnection),
        1 => (0..4u8).prop_map(Step::LoseControl),
        2 => (1..3_000u16).prop_map(Step::Pass),
        3 => (0..3u8, 0..5u8).prop_map(|(x, act)| Step::Operate(x, act)),
        2 => (0..4u8).prop_map(Step::Declare),
        3 => (0..8u8, any::<bool>(), any::<bool>()).prop_map(|(n, fail, token)| Step::Discharge(n, fail, token)),
        1 => (0..8u8).prop_map(Step::Status),
        1 => Just(Step::Crash),
        20 => any::<u8>().prop_map(Step::Arrive),
        8 => any::<u8>().prop_map(Step::Flush),
        1 => any::<bool>().prop_map(Step::Space),
    ]
}

/// Returns one of four controls, spread over two connections.
fn client(n: u8) -> Control {
    control(u64::from(n / 2) + 1, u32::from(n))
}

fn act(n: u8) -> OperatorAction {
    match n {
        0 => OperatorAction::Commit,
        1 => OperatorAction::Rollback,
        2 => OperatorAction::Forget,
        queue => OperatorAction::Force(QueueId(u64::from(queue) - 2)),
    }
}

const TIMEOUT_MS: u64 = 5_000;
const MEMORY_MS: u64 = 60_000;

/// The model's state of one branch.
#[derive(Clone, Debug, Default)]
struct ModelBranch {
    active: BTreeSet<Control>,
    suspended: BTreeSet<Control>,
    /// Controls in the order of their last association or suspension. An unassociated caller that
    /// ends or resumes a suspended branch acts on the first suspended one.
    order: Vec<Control>,
    connections: BTreeSet<ConnectionId>,
    queues: BTreeSet<u64>,
    /// The rollback code, if an operation has failed.
    failed: Option<Code>,
    /// The rollback code, if the work is already undone.
    undone: Option<Code>,
    until_ms: u64,
    in_doubt: bool,
    /// Whether an operator has rolled back a part by force.
    lost_a_part: bool,
    decided: Option<Code>,
}

#[derive(Clone, Debug, Default)]
struct Model {
    branches: BTreeMap<Xid, ModelBranch>,
    /// For each completed branch: its rollback code (`None` if committed), whether that survives a
    /// crash, and the time.
    ended: BTreeMap<Xid, (Option<Code>, bool, u64)>,
    full: bool,
    ms: u64,
}

impl Model {
    fn end(&mut self, xid: &Xid, rollback_code: Option<Code>, durable: bool) {
        self.branches.remove(xid);
        self.ended
            .insert(xid.clone(), (rollback_code, durable, self.ms));
    }

    fn time_out(&mut self) {
        for branch in self.branches.values_mut() {
            if !branch.in_doubt
                && branch.decided.is_none()
                && branch.undone.is_none()
                && branch.until_ms <= self.ms
            {
                branch.undone = Some(Code::RolledBackTimeout);
            }
        }
    }

    fn lose(&mut self, lost: impl Fn(&Control) -> bool, connection: Option<ConnectionId>) {
        for (xid, mut branch) in self.branches.clone() {
            let had = branch.active.iter().chain(&branch.suspended).any(&lost);
            let concerned =
                had || connection.is_some_and(|control| branch.connections.contains(&control));
            if branch.in_doubt || branch.decided.is_some() || !concerned {
                continue;
            }

            branch.active.retain(|control| !lost(control));
            branch.suspended.retain(|control| !lost(control));
            branch.order.retain(|control| !lost(control));
            branch
                .connections
                .retain(|control| Some(*control) != connection);

            let code = *branch.undone.get_or_insert(Code::RolledBackCommunication);
            if branch.active.is_empty() && branch.suspended.is_empty() {
                self.end(&xid, Some(code), false);
            } else {
                self.branches.insert(xid, branch);
            }
        }
    }

    fn crash(&mut self) {
        self.branches
            .retain(|_, branch| branch.in_doubt || branch.decided.is_some());
        self.ended.retain(|_, (_, durable, _)| *durable);
        self.full = false;
    }

    fn ask(&mut self, control: Control, xid: &Xid, verb: Verb) -> Code {
        let busy = self
            .branches
            .values()
            .any(|branch| branch.active.contains(&control));
        if matches!(verb, Verb::Start | Verb::Join | Verb::Resume) && busy {
            return Code::Protocol;
        }

        let Some(mut branch) = self.branches.remove(xid) else {
            return self.ask_unknown_xid(control, xid, verb);
        };

        let idle = branch.active.is_empty() && branch.suspended.is_empty();
        let suspended = branch.active.is_empty() && !branch.suspended.is_empty();
        let unprepared = !branch.in_doubt && branch.decided.is_none();

        // If the branch ends: its rollback code, and whether the outcome is durable.
        let mut ending = None;
        let code = if let Some(code) = branch.decided {
            match verb {
                Verb::Start => Code::Duplicate,
                Verb::Commit | Verb::Rollback => code,
                Verb::Forget => return Code::Ok,
                _ => Code::Protocol,
            }
        } else if branch.in_doubt {
            match verb {
                Verb::Start => Code::Duplicate,
                Verb::Prepare => Code::Ok,
                Verb::Commit if self.full => Code::Retry,
                Verb::Commit | Verb::Rollback if branch.lost_a_part => {
                    branch.decided = Some(Code::HeuristicMixed);
                    Code::HeuristicMixed
                }
                Verb::Commit => {
                    ending = Some((None, true));
                    Code::Ok
                }
                Verb::Rollback => {
                    ending = Some((Some(Code::RolledBack), true));
                    Code::Ok
                }
                _ => Code::Protocol,
            }
        } else if let Some(code) = branch.undone {
            match verb {
                Verb::Start => Code::Duplicate,
                Verb::End | Verb::Suspend | Verb::Fail => {
                    branch.active.remove(&control);
                    branch.suspended.remove(&control);
                    code
                }
                Verb::Join | Verb::Resume => code,
                Verb::Prepare | Verb::CommitOnePhase => {
                    ending = Some((Some(code), false));
                    code
                }
                Verb::Rollback => {
                    ending = Some((Some(code), false));
                    Code::Ok
                }
                _ => Code::Protocol,
            }
        } else {
            // The verb applies to the caller's own association or, if the branch is suspended, to
            // the first suspended one.
            let affected =
                if branch.active.contains(&control) || branch.suspended.contains(&control) {
                    Some(control)
                } else if suspended {
                    branch
                        .order
                        .iter()
                        .find(|other| branch.suspended.contains(other))
                        .copied()
                } else {
                    None
                };
            match verb {
                Verb::Start => Code::Duplicate,
                Verb::Join if !suspended => {
                    branch.join(control);
                    Code::Ok
                }
                Verb::Resume if suspended => {
                    branch.leave(affected.unwrap());
                    branch.join(control);
                    Code::Ok
                }
                Verb::End if let Some(affected) = affected => {
                    branch.leave(affected);
                    Code::Ok
                }
                Verb::Suspend if branch.active.contains(&control) => {
                    branch.leave(control);
                    branch.suspended.insert(control);
                    branch.order.push(control);
                    Code::Ok
                }
                Verb::Fail if let Some(affected) = affected => {
                    branch.leave(affected);
                    branch.undone = Some(Code::RolledBack);
                    Code::Ok
                }
                Verb::Prepare | Verb::CommitOnePhase if idle && branch.failed.is_some() => {
                    ending = Some((branch.failed, false));
                    branch.failed.unwrap()
                }
                Verb::Prepare if idle && branch.queues.is_empty() => return Code::ReadOnly,
                Verb::Prepare if idle => {
                    branch.in_doubt = true;
                    branch.connections.clear();
                    Code::Ok
                }
                Verb::CommitOnePhase if idle => {
                    ending = Some((None, !branch.queues.is_empty()));
                    Code::Ok
                }
                Verb::Rollback if idle => {
                    ending = Some((Some(Code::RolledBack), false));
                    Code::Ok
                }
                _ => Code::Protocol,
            }
        };

        assert!(unprepared || branch.undone.is_none());
        match ending {
            Some((rollback_code, durable)) => self.end(xid, rollback_code, durable),
            None => {
                self.branches.insert(xid.clone(), branch);
            }
        }
        code
    }

    fn ask_unknown_xid(&mut self, control: Control, xid: &Xid, verb: Verb) -> Code {
        let ended = self
            .ended
            .get(xid)
            .filter(|(_, _, at)| at + MEMORY_MS > self.ms)
            .map(|(rollback_code, ..)| *rollback_code);

        match (verb, ended) {
            (Verb::Start, _) => {
                self.ended.remove(xid);
                let mut branch = ModelBranch {
                    until_ms: self.ms + TIMEOUT_MS,
                    ..ModelBranch::default()
                };
                branch.join(control);
                self.branches.insert(xid.clone(), branch);
                Code::Ok
            }
            (Verb::Commit | Verb::CommitOnePhase, Some(None)) => Code::Ok,
            (Verb::Prepare | Verb::CommitOnePhase, Some(Some(code))) => code,
            (Verb::Rollback, Some(Some(_))) => Code::Ok,
            _ => Code::NotThere,
        }
    }

    fn operate(&mut self, xid: &Xid, act: OperatorAction) -> Code {
        let Some(branch) = self.branches.get_mut(xid) else {
            return Code::NotThere;
        };

        match (act, branch.decided) {
            (OperatorAction::Force(queue), None)
                if branch.in_doubt && branch.queues.remove(&queue.0) =>
            {
                if branch.queues.is_empty() {
                    branch.in_doubt = false;
                    branch.decided = Some(Code::HeuristicRolledBack);
                }
                branch.lost_a_part = true;
                Code::Ok
            }
            (OperatorAction::Force(_), _) => Code::NotThere,
            (OperatorAction::Forget, Some(_)) => {
                self.branches.remove(xid);
                Code::Ok
            }
            (_, Some(code)) => code,
            (OperatorAction::Commit | OperatorAction::Rollback, None) if branch.in_doubt => {
                branch.in_doubt = false;
                branch.decided = Some(match act {
                    _ if branch.lost_a_part => Code::HeuristicMixed,
                    OperatorAction::Commit => Code::HeuristicCommitted,
                    _ => Code::HeuristicRolledBack,
                });
                Code::Ok
            }
            _ => Code::Protocol,
        }
    }

    fn listed(&self) -> Vec<Xid> {
        let listed = |branch: &ModelBranch| branch.in_doubt || branch.decided.is_some();
        self.branches
            .iter()
            .filter(|(_, branch)| listed(branch))
            .map(|(xid, _)| xid.clone())
            .collect()
    }
}

impl ModelBranch {
    fn join(&mut self, control: Control) {
        self.leave(control);
        self.active.insert(control);
        self.order.push(control);
        self.connections.insert(control.connection);
    }

    fn leave(&mut self, control: Control) {
        self.active.remove(&control);
        self.suspended.remove(&control);
        self.order.retain(|other| *other != control);
    }
}

fn new_world() -> World {
    World::new(|config| {
        config.branch_timeout_ms = TIMEOUT_MS;
        config.memory_ms = MEMORY_MS;
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    /// Runs each step to completion. Every return code and every `recover` result must match the
    /// model.
    #[test]
    #[ignore = "needs an optimized build"]
    fn replies_match_the_model(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = new_world();
        let mut model = Model { ms: 1_000, ..Model::default() };

        for step in steps {
            match step {
                Step::Verb(c, x, verb) => {
                    let said = world.xa(client(c), &xid(x), verb);
                    prop_assert_eq!(said, model.ask(client(c), &xid(x), verb), "{:?} {} {:?}", client(c), xid(x), verb);
                }
                Step::Work(c, x, _) => {
                    let Some(branch) = model.branches.get_mut(&xid(x)) else { continue };
                    let txn = world.txn(&xid(x));
                    let queue = u64::from(c % 2) + 1;
                    let refused = world.refused.len();
                    world.work(client(c), txn, queue, 1);
                    world.pump();
                    let takes = branch.active.contains(&client(c)) && branch.undone.is_none();
                    prop_assert_eq!(world.refused.len() == refused, takes);
                    if takes {
                        branch.queues.insert(queue);
                    } else if !branch.in_doubt && branch.decided.is_none() {
                        // The refused work still reaches its queue, so the branch must roll back.
                        branch.undone.get_or_insert(branch.failed.unwrap_or(Cause::OperationFailed.code()));
                    }
                }
                Step::Fail(x) => {
                    let Some(branch) = model.branches.get_mut(&xid(x)) else { continue };
                    let txn = world.txn(&xid(x));
                    world.handle(Input::Failed { txn, cause: Cause::Stale });
                    branch.failed = Some(Code::RolledBackIntegrity);
                }
                Step::LoseConnection(c) => {
                    let connection = client(c).connection;
                    world.handle(Input::ConnectionLost { connection });
                    model.lose(|c| c.connection == connection, Some(connection));
                }
                Step::LoseControl(c) => {
                    world.handle(Input::ControlLost { control: client(c) });
                    model.lose(|lost| *lost == client(c), None);
                }
                Step::Pass(ms) => {
                    world.advance_ms(u64::from(ms));
                    model.ms += u64::from(ms);
                    model.time_out();
                }
                Step::Operate(x, n) => {
                    prop_assert_eq!(world.operate(&xid(x), act(n)), model.operate(&xid(x), act(n)));
                }
                Step::Space(full) => {
                    world.handle(Input::Space { full });
                    model.full = full;
                }
                Step::Crash => {
                    world.crash();
                    model.crash();
                }
                _ => continue,
            }
            prop_assert_eq!(world.recover(2), model.listed());
        }
    }

    /// Delays mail and flushes at random. The rig (`rig.rs`) checks each effect and reply against
    /// the log. This test checks that `recover` always matches the durable log, that confirmed
    /// local commits are in the log, and that nothing is left pending at the end.
    #[test]
    #[ignore = "needs an optimized build"]
    fn no_reply_or_effect_precedes_its_durable_record(steps in prop::collection::vec(step(), 1..200)) {
        let mut world = new_world();
        world.open_session(1);
        let mut locals: Vec<(Control, TxnId, Vec<u64>)> = Vec::new();
        let mut commits: Vec<(u32, Vec<u64>)> = Vec::new();
        let mut counter = 0;

        for step in steps {
            match step {
                Step::Verb(c, x, verb) => drop(world.ask(client(c), &xid(x), verb, 0)),
                Step::Work(c, x, volatile) => {
                    let queue = u64::from(x) + 1;
                    if let Some(view) = world.coordinator.branch(&xid(x), world.ms) {
                        world.work_with(client(c), view.txn, queue, 2, volatile);
                    }
                    if let Some((control, txn, ops)) = locals.get_mut(usize::from(c)) {
                        let refused = world.refused.len();
                        let work = world.work_with(*control, *txn, queue, 2, volatile);
                        if world.refused.len() == refused && !volatile {
                            ops.extend(work);
                        }
                    }
                }
                Step::Fail(x) => {
                    if let Some(view) = world.coordinator.branch(&xid(x), world.ms) {
                        world.handle(Input::Failed { txn: view.txn, cause: Cause::Full });
                    }
                }
                Step::LoseConnection(c) => world.handle(Input::ConnectionLost { connection: client(c).connection }),
                Step::LoseControl(c) => world.handle(Input::ControlLost { control: client(c) }),
                Step::Pass(ms) => world.advance_ms(u64::from(ms)),
                Step::Operate(x, n) => drop(world.operate_later(&xid(x), act(n))),
                Step::Declare(c) => {
                    let txn = world.declare(client(c));
                    locals.push((client(c), txn, Vec::new()));
                }
                Step::Discharge(n, fail, token) if !locals.is_empty() => {
                    let (control, txn, ops) = locals.remove(usize::from(n) % locals.len());
                    counter += u64::from(token);
                    let question = world.discharge(control, txn, fail, token.then_some(counter));
                    commits.push((question, ops));
                }
                Step::Discharge(..) => {}
                Step::Status(n) => world.status(u64::from(n)),
                Step::Space(full) => world.handle(Input::Space { full }),
                Step::Crash => {
                    world.crash();
                    locals.clear();
                    world.open_session(counter + 1);
                }
                Step::Arrive(n) => {
                    if !world.flights.is_empty() {
                        world.arrive(usize::from(n) % world.flights.len());
                    }
                }
                Step::Flush(n) => world.flush(world.durable + u64::from(n % 4)),
            }

            let durable: Vec<Xid> = world.stored(world.durable).branches.into_keys().collect();
            prop_assert_eq!(world.recover(2), durable);
            let committed = world.stored(world.durable).committed;
            prop_assert!(world.refused_ops.is_disjoint(&committed), "committed what was refused");
            for (question, ops) in &commits {
                match world.replies.get(question) {
                    Some(Reply::Committed) => prop_assert!(ops.iter().all(|op| committed.contains(op))),
                    Some(_) => prop_assert!(ops.iter().all(|op| !committed.contains(op))),
                    None => {}
                }
            }
        }

        world.pump();
        for connection in [1, 2] {
            world.handle(Input::ConnectionLost { connection: ConnectionId(connection) });
        }
        world.pump();

        // Only the branches that the log shows as in doubt or heuristically decided remain. Other
        // transactions left no state behind.
        let stats = world.coordinator.stats(world.ms);
        prop_assert_eq!((stats.local, stats.branches as usize), (0, world.recover(100).len()));
        let doubtful: BTreeSet<TxnId> = world.coordinator.branches(None, 100, world.ms).iter().map(|view| view.txn).collect();
        prop_assert!(world.parts.keys().all(|(txn, _)| doubtful.contains(txn)), "{:?}", world.parts);
        prop_assert!(world.owed.is_empty(), "every operation came, and was named once: {:?}", world.owed);
        prop_assert_eq!(world.coordinator.next_deadline(), None);
    }

    /// A status query reports the same outcome as the reply to the commit.
    #[test]
    fn a_status_agrees_with_the_commit(
        order in prop::collection::vec((0..3u8, any::<u8>()), 1..20),
        crash in any::<bool>(),
    ) {
        let mut world = new_world();
        world.open_session(1);
        let a = control(1, 0);
        let txn = world.declare(a);
        let ops = world.work(a, txn, 1, 2);
        let mut question = None;

        for (what, n) in order {
            match what {
                0 if question.is_none() => question = Some(world.discharge(a, txn, false, Some(5))),
                1 if world.statuses.is_empty() => world.status(5),
                _ if !world.flights.is_empty() => drop(world.arrive(usize::from(n) % world.flights.len())),
                _ => world.flush(world.durable + u64::from(n % 2)),
            }
        }

        if crash {
            let told = world.statuses.clone();
            world.crash();
            world.status(5);
            // A session whose first commit was lost in the crash is unknown afterwards, so its
            // status is `Expired`.
            let now = *world.statuses.last().unwrap();
            let consistent = told.first().is_none_or(|told| now == *told || (*told, now) == (TxStatus::RolledBack, TxStatus::Expired));
            prop_assert!(consistent, "{:?} then {:?}", told, now);
            prop_assert_eq!(now == TxStatus::Committed, ops.iter().all(|op| world.stored(world.durable).committed.contains(op)));
            return Ok(());
        }

        let question = question.unwrap_or_else(|| world.discharge(a, txn, false, Some(5)));
        world.pump();
        world.status(5);
        let committed = world.replies[&question] == Reply::Committed;
        let expected = if committed { TxStatus::Committed } else { TxStatus::RolledBack };
        prop_assert!(world.statuses.iter().all(|status| *status == expected), "{:?}", world.statuses);
    }
}
