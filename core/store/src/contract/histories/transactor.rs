//! Generates random transactions: writes ahead, commits, rollbacks, in-doubt branches and operator
//! decisions.
//!
//! As in a broker, a record may refer to another shard's writes only once they are durable, so the
//! generator tracks durability.

use super::super::ids::duplicate;
use super::super::producers::producer;
use super::super::remembered::session;
use super::super::transactions::{Do, Part, ahead, messages, totals, unnamed, xid};
use super::super::{Build, Found, dead_letter, overlay};
use super::{QUEUES, Random, State};
use crate::{
    Ahead, Commit, Heuristic, HeuristicOutcome, Numbers, Op, PartTotals, RecoveredWork, Redelivery,
};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use packhorse_model::{BrokerId, EntryKey, QueueId, Sequence, ShardId, Token, TxnId, Xid};

/// A transaction's part in a queue.
#[derive(Clone, Debug, Default)]
struct QueuePart {
    ahead: Ahead,
    totals: PartTotals,
    /// The number of indexes used. `stored` lists those of persistent messages.
    adds: u32,
    stored: Vec<u32>,
    /// The settled entries, each with whether a commit returns it to the queue.
    removes: Vec<(Sequence, bool)>,
}

/// A transaction that is not yet committed, prepared or rolled back.
#[derive(Debug)]
struct Open {
    txn: TxnId,
    shares: BTreeMap<QueueId, QueuePart>,
    /// Shards whose writes ahead may not be durable yet.
    unsettled: BTreeSet<usize>,
}

/// A branch that is prepared and not yet decided.
#[derive(Debug)]
struct InDoubt {
    xid: Xid,
    shares: BTreeMap<QueueId, QueuePart>,
    /// An operator has rolled back one of its parts, so only an operator may decide the rest.
    has_lost_part: bool,
}

/// The generator's state: open transactions, in-doubt branches and the xids in use.
#[derive(Debug, Default)]
pub(super) struct Transactor {
    run: u64,
    drawn: u64,
    now_ms: u64,
    open: Vec<Open>,
    in_doubt: Vec<InDoubt>,
    /// Xids of branches that are completed or heuristically decided.
    ended_xids: Vec<Xid>,
    /// Xids that were forgotten and can be reused.
    free: Vec<Xid>,
    /// Rolled-back parts whose writes ahead the queue's shard has not dropped yet.
    dropping: Vec<(TxnId, QueueId)>,
}

fn shard_of(queue: QueueId) -> usize {
    QUEUES
        .iter()
        .position(|ids| ids.contains(&queue))
        .expect("the history knows its queues")
}

impl Transactor {
    /// Broker time, ms.
    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms
    }
}

impl State {
    fn slot(&mut self, queue: QueueId) -> &mut Vec<Sequence> {
        let shard = shard_of(queue);
        let at = QUEUES[shard]
            .iter()
            .position(|id| *id == queue)
            .expect("it is one of these");
        &mut self.alive[shard][at]
    }

    fn assign_sequences(&mut self, queue: QueueId, count: u32) -> Sequence {
        let shard = shard_of(queue);
        let at = QUEUES[shard]
            .iter()
            .position(|id| *id == queue)
            .expect("it is one of these");
        self.next[shard][at] += u64::from(count);
        self.next[shard][at] - u64::from(count)
    }

    /// Notes that a record written by `shard` makes an entry available.
    fn place(&mut self, shard: usize, queue: QueueId, sequence: Sequence) {
        let key = EntryKey { queue, sequence };
        if shard_of(queue) == shard {
            self.slot(queue).push(sequence);
            self.fresh.insert(key);
        } else {
            self.later.push(key);
        }
    }

    /// Notes that all submitted batches are durable.
    pub(super) fn settled(&mut self) {
        self.fresh.clear();
        for key in core::mem::take(&mut self.later) {
            self.slot(key.queue).push(key.sequence);
        }
        for open in self.transactor.open.iter_mut() {
            open.unsettled.clear();
        }
    }
}

/// Returns a random commit outcome for a returned entry: unchanged, with a new overlay, or leaving
/// for the dead-letter queue.
fn redelivery(random: &mut Random, deliveries: u32) -> Arc<Redelivery> {
    let overlay = match random.below(3) {
        0 => None,
        1 => Some(overlay("returned")),
        _ => {
            let mut letter = dead_letter(u64::from(deliveries));
            if let Some(letter) = &mut letter.dead_letter {
                letter.leaving = true;
            }
            Some(letter)
        }
    };
    Arc::new(Redelivery {
        deliveries: deliveries + 7,
        attempts: deliveries,
        overlay,
    })
}

/// Generates random operations in one queue, for a record that `shard` writes.
fn stage(
    random: &mut Random,
    state: &mut State,
    shard: usize,
    queue: QueueId,
    share: &mut QueuePart,
) -> Vec<Do> {
    let mut work = Vec::new();
    for _ in 0..random.below(4) {
        if random.below(2) == 0 {
            let body = vec![random.below(256) as u8; [0, 10, 900][random.below(3) as usize]];
            let add = Do::Add(share.adds, [0, 4, 9][random.below(3) as usize], body);
            share.adds += 1;
            if random.below(6) == 0 {
                share.totals.adds += 1;
            } else {
                share.stored.push(share.adds - 1);
                work.push(add);
                if random.below(3) == 0 {
                    work.push(Do::Number(
                        producer(random.below(3)),
                        random.below(24),
                        random.below(8),
                    ));
                } else if random.below(3) == 0 {
                    work.push(Do::Id(duplicate(random.below(40))));
                }
            }
        } else {
            let own = shard_of(queue) == shard;
            let fresh = state.fresh.clone();
            let alive = state.slot(queue);
            let is_settleable = |sequence: &Sequence| {
                own || !fresh.contains(&EntryKey {
                    queue,
                    sequence: *sequence,
                })
            };
            let candidates: Vec<usize> = (0..alive.len())
                .filter(|at| is_settleable(&alive[*at]))
                .collect();
            if !candidates.is_empty() {
                let sequence =
                    alive.remove(candidates[random.below(candidates.len() as u64) as usize]);
                let deliveries = 1 + random.below(5) as u32;
                let returns = random.below(3) == 0;
                share.removes.push((sequence, returns));
                work.push(match returns {
                    false => Do::Remove(sequence, deliveries, deliveries / 2),
                    true => Do::Return(
                        sequence,
                        deliveries,
                        deliveries / 2,
                        redelivery(random, deliveries),
                    ),
                });
            }
        }
    }

    share.totals += totals(&work);
    work
}

impl Transactor {
    /// Creates the state for a new run from what was recovered.
    pub(super) fn new(found: &Found, run: u64, now_ms: u64, before: &Transactor) -> Transactor {
        let mut this = Transactor {
            run,
            drawn: before.drawn,
            now_ms: now_ms.max(before.now_ms),
            ..Transactor::default()
        };

        for (xid, branch) in &found.branches {
            if branch.decided.is_some() {
                this.ended_xids.push(xid.clone());
                continue;
            }
            let mut shares: BTreeMap<QueueId, QueuePart> = BTreeMap::new();
            for (queue, _) in &branch.parts {
                let share = shares.entry(*queue).or_default();
                for work in &found.parts[&(branch.txn, *queue)] {
                    match work {
                        RecoveredWork::Enqueue { index, .. } => {
                            share.stored.push(*index);
                            share.adds = index + 1;
                        }
                        RecoveredWork::Acknowledge {
                            sequence,
                            redelivery,
                            ..
                        } => {
                            share.removes.push((*sequence, redelivery.is_some()));
                        }
                        RecoveredWork::Number { .. } | RecoveredWork::DuplicateId(_) => {}
                    }
                }
            }
            this.in_doubt.push(InDoubt {
                xid: xid.clone(),
                shares,
                has_lost_part: !branch.lost.is_empty(),
            });
        }

        this.ended_xids
            .extend(found.completed.iter().map(|(xid, ..)| xid.clone()));
        this
    }

    fn number(&mut self) -> u64 {
        self.drawn += 1;
        self.drawn
    }

    fn name(&mut self) -> Xid {
        self.free.pop().unwrap_or_else(|| xid(self.number()))
    }

    fn now(&mut self, random: &mut Random) -> u64 {
        self.now_ms += if random.below(20) == 0 {
            200_000
        } else {
            random.below(3)
        };
        self.now_ms
    }
}

/// Adds a random transaction step to a batch of `shard`. Only shard 0 handles branches.
pub(super) fn transact(
    random: &mut Random,
    state: &mut State,
    shard: usize,
    mut build: Build,
) -> Build {
    if random.below(3) > 0 {
        let own = state
            .transactor
            .dropping
            .extract_if(.., |(_, queue)| shard_of(*queue) == shard);
        build = own.fold(build, |build, (txn, queue)| build.drop_ahead(txn, queue));
    }

    match random.below(if shard == 0 { 9 } else { 5 }) {
        0 => write_ahead(random, state, shard, build),
        1..=3 => write_record(random, state, shard, build),
        4 => roll_back(random, state, shard, build),
        5 | 6 => decide(random, state, build),
        7 => operate(random, state, build),
        _ => forget(random, state, build),
    }
}

/// Takes an open transaction that `shard` may write a record for, or begins a new one.
fn take_open(random: &mut Random, state: &mut State, shard: usize) -> Open {
    let open = &mut state.transactor.open;
    let candidates: Vec<usize> = (0..open.len())
        .filter(|at| open[*at].unsettled.iter().all(|writer| *writer == shard))
        .collect();
    match candidates.len() as u64 {
        n if n > 0 && random.below(4) > 0 => open.remove(candidates[random.below(n) as usize]),
        _ => {
            let number = state.transactor.number();
            let txn = TxnId {
                run: state.transactor.run,
                number,
                home: ShardId(shard as u16),
            };
            Open {
                txn,
                shares: BTreeMap::new(),
                unsettled: BTreeSet::new(),
            }
        }
    }
}

fn write_ahead(random: &mut Random, state: &mut State, shard: usize, mut build: Build) -> Build {
    let mut open = take_open(random, state, shard);
    for _ in 0..=random.below(2) {
        let queue = QUEUES[shard][random.below(2) as usize];
        let share = open.shares.entry(queue).or_default();
        let work = stage(random, state, shard, queue, share);
        build = build.ahead(open.txn, queue, share.ahead.records, &work);
        share.ahead.records += 1;
        share.ahead.ops += messages(&work);
        share.ahead.bytes += ahead(&work).bytes;
        open.unsettled.insert(shard);
    }
    state.transactor.open.push(open);
    build
}

/// Writes a commit or, on shard 0, possibly a prepare.
fn write_record(random: &mut Random, state: &mut State, shard: usize, build: Build) -> Build {
    let Open {
        txn, mut shares, ..
    } = take_open(random, state, shard);
    let mut parts: BTreeMap<QueueId, Vec<Do>> =
        shares.keys().map(|queue| (*queue, Vec::new())).collect();
    for queue in QUEUES.iter().flat_map(|ids| &ids[..2]) {
        if random.below(2) == 0 {
            let share = shares.entry(*queue).or_default();
            parts.insert(*queue, stage(random, state, shard, *queue, share));
        }
    }

    let prepares = shard == 0 && random.below(2) == 0;
    let numbers = if prepares {
        BTreeMap::new()
    } else {
        assign_sequences(state, &shares)
    };
    let parts: Vec<(QueueId, Part)> = parts
        .into_iter()
        .map(|(queue, work)| {
            let QueuePart { ahead, totals, .. } = shares[&queue];
            (
                queue,
                Part {
                    ahead,
                    work,
                    numbers: numbers.get(&queue).copied(),
                    totals,
                },
            )
        })
        .collect();

    let at_ms = state.transactor.now(random);
    if prepares {
        let xid = state.transactor.name();
        state.transactor.in_doubt.push(InDoubt {
            xid: xid.clone(),
            shares,
            has_lost_part: false,
        });
        return build.prepare(txn, xid, &parts, at_ms);
    }

    commit_parts(state, shard, &shares, &numbers);
    let mut commit = unnamed(at_ms);
    match random.below(3) {
        0 if shard == 0 => {
            let xid = state.transactor.name();
            state.transactor.ended_xids.push(xid.clone());
            commit.xid = Some(xid);
        }
        1 if shard == 0 => {
            // Mix a few sessions that have many commits with many sessions that have few.
            let many = random.below(2) == 0;
            let session = session(random.below(if many { 60 } else { 2 }));
            let counter = (state.transactor.drawn + 3).saturating_sub(random.below(9));
            commit.token = Some(Token {
                broker: BrokerId([3; 16]),
                session,
                counter,
            });
        }
        _ => {}
    }
    build.commit(txn, &parts, Commit { txn, ..commit })
}

/// Assigns sequence numbers to the added messages.
fn assign_sequences(
    state: &mut State,
    shares: &BTreeMap<QueueId, QueuePart>,
) -> BTreeMap<QueueId, Numbers> {
    let with_adds = shares.iter().filter(|(_, share)| share.adds > 0);
    with_adds
        .map(|(&queue, share)| {
            let count = share.adds;
            let first = state.assign_sequences(queue, count);
            (queue, Numbers { first, count })
        })
        .collect()
}

fn commit_parts(
    state: &mut State,
    shard: usize,
    shares: &BTreeMap<QueueId, QueuePart>,
    numbers: &BTreeMap<QueueId, Numbers>,
) {
    for (queue, share) in shares {
        for index in &share.stored {
            state.place(shard, *queue, numbers[queue].first + u64::from(*index));
        }
        for (sequence, _) in share.removes.iter().filter(|(_, returns)| *returns) {
            state.place(shard, *queue, *sequence);
        }
    }
}

fn undo(state: &mut State, shard: usize, shares: &BTreeMap<QueueId, QueuePart>) {
    for (queue, share) in shares {
        for (sequence, _) in &share.removes {
            state.place(shard, *queue, *sequence);
        }
    }
}

/// Rolls back an open transaction. Each shard drops the writes ahead in its own queues, now or
/// later. The transaction may then start over.
fn roll_back(random: &mut Random, state: &mut State, shard: usize, mut build: Build) -> Build {
    let count = state.transactor.open.len() as u64;
    if count == 0 {
        return build;
    }

    let mut open = state.transactor.open.remove(random.below(count) as usize);
    let mut later = false;
    for (queue, share) in core::mem::take(&mut open.shares) {
        state
            .slot(queue)
            .extend(share.removes.iter().map(|(sequence, _)| sequence));
        if shard_of(queue) == shard {
            build = build.drop_ahead(open.txn, queue);
        } else if share.ahead.records > 0 {
            later = true;
            state.transactor.dropping.push((open.txn, queue));
        }
    }

    if !later && random.below(2) == 0 {
        open.unsettled.insert(shard);
        state.transactor.open.push(open);
    }
    build
}

fn decide(random: &mut Random, state: &mut State, build: Build) -> Build {
    let candidates: Vec<usize> = (0..state.transactor.in_doubt.len())
        .filter(|at| !state.transactor.in_doubt[*at].has_lost_part)
        .collect();
    if candidates.is_empty() {
        return build;
    }

    let InDoubt { xid, shares, .. } = state
        .transactor
        .in_doubt
        .remove(candidates[random.below(candidates.len() as u64) as usize]);
    let at_ms = state.transactor.now(random);
    let commit = random.below(2) == 0;
    let numbers = end(state, &shares, commit);
    state.transactor.ended_xids.push(xid.clone());
    build.decide(xid, commit, &numbers, at_ms)
}

/// Commits or rolls back all parts of a branch, as a record of shard 0 does.
fn end(
    state: &mut State,
    shares: &BTreeMap<QueueId, QueuePart>,
    commit: bool,
) -> Vec<(QueueId, Numbers)> {
    if !commit {
        undo(state, 0, shares);
        return Vec::new();
    }
    let numbers = assign_sequences(state, shares);
    commit_parts(state, 0, shares, &numbers);
    numbers.into_iter().collect()
}

/// Generates an operator's decision for one part or for a whole branch.
fn operate(random: &mut Random, state: &mut State, build: Build) -> Build {
    let count = state.transactor.in_doubt.len() as u64;
    if count == 0 {
        return build;
    }

    let at = random.below(count) as usize;
    let at_ms = state.transactor.now(random);
    let who = String::from("op");
    let reason = String::new();
    let wall_ms = at_ms as i64;
    let InDoubt {
        xid,
        mut shares,
        has_lost_part,
    } = state.transactor.in_doubt.remove(at);

    let queues: Vec<QueueId> = shares.keys().copied().collect();
    if !queues.is_empty() && random.below(2) == 0 {
        let queue = queues[random.below(queues.len() as u64) as usize];
        let gone = shares.remove(&queue).unwrap_or_default();
        undo(state, 0, &BTreeMap::from([(queue, gone)]));
        state.transactor.in_doubt.push(InDoubt {
            xid: xid.clone(),
            shares,
            has_lost_part: true,
        });
        let outcome = HeuristicOutcome::PartRolledBack(queue);
        return build.heuristic(&Heuristic {
            xid,
            outcome,
            commit: false,
            numbers: Vec::new(),
            who,
            reason,
            wall_ms,
            at_ms,
        });
    }

    let commit = random.below(2) == 0;
    let numbers = end(state, &shares, commit);
    let outcome = match (has_lost_part, commit) {
        (true, _) => HeuristicOutcome::Mixed,
        (false, true) => HeuristicOutcome::Committed,
        (false, false) => HeuristicOutcome::RolledBack,
    };
    state.transactor.ended_xids.push(xid.clone());
    build.heuristic(&Heuristic {
        xid,
        outcome,
        commit,
        numbers,
        who,
        reason,
        wall_ms,
        at_ms,
    })
}

fn forget(random: &mut Random, state: &mut State, build: Build) -> Build {
    let count = state.transactor.ended_xids.len() as u64;
    if count == 0 {
        return build;
    }

    let xid = state
        .transactor
        .ended_xids
        .remove(random.below(count) as usize);
    state.transactor.free.push(xid.clone());
    build.op(Op::Forget { xid })
}
