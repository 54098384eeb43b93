//! A worker, which moves messages from its queue to the other queue of its pair. It does no I/O.
//!
//! Like a transaction manager, it waits for each response of the coordinator before its next
//! request. Only the declaration of a local transaction is pipelined, behind the discharge of the
//! previous one.

use super::ring::Ring;
use crate::End;
use crate::commands::bench::clock::{self, Span};
use crate::commands::bench::options::{Bench, Scenario};
use crate::commands::bench::statistics::Side;
use crate::commands::bench::verifier::{Verifier, message_head};
use crate::commands::bench::wire::OUTPUT_BYTES;
use packhorse_client_core::codec::{DeliveryState, Discharge, Outcome};
use packhorse_client_core::transaction::{
    Request, Response, XaCommit, XaEnd, XaPrepare, XaStart, flags,
};
use packhorse_client_core::{
    Client, Decision, DeliveryOutcome, Joiner, LinkId, Piece, TransferEvent, Verdict, response,
};
use packhorse_history::MessageId;
use packhorse_history::body::Template;
use packhorse_model::Xid;
use std::collections::VecDeque;

/// The parts that all XIDs of a run have in common.
const FORMAT_ID: i32 = 0x5048;
const BRANCH_QUALIFIER: &[u8] = b"1";

/// How messages are moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Without a transaction: the original is acknowledged when its copy is confirmed.
    Untransacted,
    /// In local transactions.
    Local,
    /// In XA branches, which are committed or left prepared.
    Branch { commit: bool },
}

/// The delivery tokens of coordinator requests, by which their responses are told apart.
const BEGIN: u64 = 0;
const END: u64 = 1;
const PREPARE: u64 = 2;
const COMMIT: u64 = 3;

/// The state of a worker's current transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Between two transactions.
    Idle,
    /// Waiting for the response to `declare` or `xa-start`.
    Beginning,
    /// Messages are moved.
    Working,
    /// Waiting for the response to `discharge` or `xa-end`.
    Ending,
    Preparing,
    Committing,
    /// The worker starts no more work.
    Finished,
}

/// What does not change during a run.
pub(super) struct Plan<'a> {
    pub(super) bench: &'a Bench,
    pub(super) run: u64,
    pub(super) mode: Mode,
    pub(super) batch: u32,
    pub(super) span: Span,
    /// The encoded part of a message that precedes its body.
    pub(super) head: Vec<u8>,
    pub(super) verifier: Verifier,
}

/// What all workers measure together.
pub(super) struct Moved {
    /// Times from the request that ends a transaction to its last response. Without transactions,
    /// from a send to its confirm.
    pub(super) side: Side,
    /// Times from the beginning of a transaction to its last response.
    pub(super) whole: Side,
    pub(super) ring: Ring,
    /// All messages moved.
    pub(super) messages: u64,
    /// Messages moved in the measured span.
    pub(super) counted: u64,
    /// The branches that were left prepared.
    pub(super) prepared: Vec<Xid>,
}

/// Links of a worker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Links {
    pub(super) receiver: LinkId,
    pub(super) sender: LinkId,
    pub(super) controller: Option<LinkId>,
}

/// An unconfirmed message that is moved without a transaction.
#[derive(Clone, Copy, Default)]
struct Slot {
    delivery: u32,
    at_ns: u64,
}

/// A message that has been received and not yet sent on.
struct Received {
    delivery: u32,
    sequence: u64,
}

/// Moves messages from one queue of a pair to the other, optionally in local transactions or XA
/// branches.
pub(super) struct Worker {
    pub(super) number: u32,
    pub(super) links: Links,
    /// The sequence numbers that remain to be sent to the target queue before the run.
    pub(super) filling: std::ops::Range<u64>,
    joiner: Joiner,
    template: Template,
    received: VecDeque<Received>,
    phase: Phase,
    txn: Vec<u8>,
    /// Whether a `declare` is outstanding.
    declaring: bool,
    /// The id of the next transaction, if it arrived before the current one ended.
    next_txn: Option<Vec<u8>>,
    /// Messages of the present transaction.
    taken: u32,
    /// Messages sent and not yet confirmed.
    unconfirmed: u32,
    begun_ns: u64,
    ended_ns: u64,
    /// Transactions begun, or without transactions, messages sent.
    begun: u64,
    quota: u64,
    slots: Vec<Slot>,
    free: Vec<u32>,
}

impl Worker {
    pub(super) fn new(plan: &Plan<'_>, number: u32, links: Links) -> Result<Worker, End> {
        let batch = plan.batch;
        Ok(Worker {
            number,
            links,
            filling: Ring::filled(number as usize ^ 1, plan.bench.ring.unwrap_or(0)),
            joiner: Joiner::default(),
            template: Template::new(plan.run, plan.bench.size)
                .map_err(|error| End::Usage(error.to_string()))?,
            received: VecDeque::new(),
            phase: Phase::Idle,
            txn: Vec::new(),
            declaring: false,
            next_txn: None,
            taken: 0,
            unconfirmed: 0,
            begun_ns: 0,
            ended_ns: 0,
            begun: 0,
            quota: plan.bench.part(number, plan.bench.workers),
            slots: vec![Slot::default(); batch as usize],
            free: (0..batch).rev().collect(),
        })
    }

    /// Whether nothing is left to do or to wait for.
    pub(super) fn is_finished(&self) -> bool {
        self.phase == Phase::Finished && self.unconfirmed == 0
    }

    /// Fills the target queue. Returns whether all messages are sent and confirmed.
    pub(super) fn fill(&mut self, client: &mut Client, plan: &Plan<'_>) -> Result<bool, End> {
        while !self.filling.is_empty() && self.may_send(client, plan) {
            self.send(client, plan, self.filling.start, 0)?;
            self.filling.start += 1;
        }
        Ok(self.filling.is_empty() && self.unconfirmed == 0)
    }

    fn may_send(&self, client: &Client, plan: &Plan<'_>) -> bool {
        let sender = self.links.sender;
        client.sendable(sender)
            && client.output_len() <= OUTPUT_BYTES
            && client.fits(sender, plan.head.len() + plan.bench.size)
    }

    /// Sends a message, in the present transaction if there is one.
    fn send(
        &mut self,
        client: &mut Client,
        plan: &Plan<'_>,
        sequence: u64,
        token: u64,
    ) -> Result<(), End> {
        // The two workers of a pair count as one producer.
        let message = MessageId::new(self.number / 2, sequence);
        let (body, _) = self
            .template
            .stamp(message)
            .map_err(|error| End::Usage(error.to_string()))?;

        let pieces = [Piece::Copy(&plan.head), Piece::Copy(body)];
        if self.phase == Phase::Working && plan.mode != Mode::Untransacted {
            client.send_in(&self.txn, self.links.sender, token, false, &pieces)?;
        } else {
            client.send(self.links.sender, token, false, &pieces)?;
        }
        self.unconfirmed += 1;
        Ok(())
    }

    /// Advances as far as the received messages and the credit allow.
    pub(super) fn pump(&mut self, client: &mut Client, plan: &Plan<'_>) -> Result<(), End> {
        let now = clock::now_ns();
        let stopping = now >= plan.span.stop_ns;
        if self.phase == Phase::Idle {
            if stopping || self.begun >= self.quota {
                self.phase = Phase::Finished;
            } else if now >= plan.span.start_ns && !self.received.is_empty() {
                self.begin(client, plan)?;
            }
        }

        if self.phase != Phase::Working {
            return Ok(());
        }
        if plan.mode == Mode::Untransacted {
            return self.pump_untransacted(client, plan, stopping);
        }

        while self.taken < plan.batch && self.may_send(client, plan) {
            let Some(Received { delivery, sequence }) = self.received.pop_front() else {
                break;
            };
            if self.taken == 0 && plan.mode == Mode::Local {
                self.begun_ns = clock::now_ns();
            }
            self.send(client, plan, sequence, 0)?;
            client.settle_in(&self.txn, self.links.receiver, delivery, Verdict::Accept)?;
            self.taken += 1;
        }

        if self.taken == plan.batch || (stopping && self.taken > 0) {
            self.end(client, plan, stopping)?;
        } else if stopping {
            // Closing the connection rolls back the empty transaction.
            self.phase = Phase::Finished;
        }
        Ok(())
    }

    fn pump_untransacted(
        &mut self,
        client: &mut Client,
        plan: &Plan<'_>,
        stopping: bool,
    ) -> Result<(), End> {
        while !stopping
            && self.begun < self.quota
            && self.may_send(client, plan)
            && let Some(&slot) = self.free.last()
            && let Some(Received { delivery, sequence }) = self.received.pop_front()
        {
            self.free.pop();
            self.slots[slot as usize] = Slot {
                delivery,
                at_ns: clock::now_ns(),
            };
            self.send(client, plan, sequence, u64::from(slot))?;
            self.begun += 1;
        }

        if stopping || self.begun >= self.quota {
            self.phase = Phase::Finished;
        }
        Ok(())
    }

    fn request(&self, client: &mut Client, token: u64, request: &Request<'_>) -> Result<(), End> {
        let Some(controller) = self.links.controller else {
            return Ok(());
        };
        client.request(controller, token, request)?;
        Ok(())
    }

    fn begin(&mut self, client: &mut Client, plan: &Plan<'_>) -> Result<(), End> {
        self.taken = 0;
        self.phase = Phase::Beginning;
        match plan.mode {
            Mode::Untransacted => self.phase = Phase::Working,
            Mode::Local => self.declare(client)?,
            Mode::Branch { .. } => {
                self.begun += 1;
                self.begun_ns = clock::now_ns();
                let xid = self.xid(plan);
                let start = XaStart {
                    format_id: FORMAT_ID,
                    global_id: &xid,
                    branch_qualifier: BRANCH_QUALIFIER,
                    flags: flags::NONE,
                    timeout: 0,
                };
                self.request(client, BEGIN, &Request::Start(start))?;
            }
        }
        Ok(())
    }

    fn declare(&mut self, client: &mut Client) -> Result<(), End> {
        self.begun += 1;
        self.declaring = true;
        self.request(client, BEGIN, &Request::Declare)
    }

    fn end(&mut self, client: &mut Client, plan: &Plan<'_>, stopping: bool) -> Result<(), End> {
        self.phase = Phase::Ending;
        self.ended_ns = clock::now_ns();
        if plan.mode == Mode::Local {
            let discharge = Discharge {
                txn_id: &self.txn,
                fail: false,
            };
            self.request(client, END, &Request::Discharge(discharge))?;
            if !stopping && self.begun < self.quota {
                self.declare(client)?;
            }
            return Ok(());
        }

        let xid = self.xid(plan);
        let end = XaEnd {
            format_id: FORMAT_ID,
            global_id: &xid,
            branch_qualifier: BRANCH_QUALIFIER,
            flags: flags::SUCCESS,
        };
        self.request(client, END, &Request::End(end))
    }

    /// Returns the global id of the current branch. A worker's ids sort in the order of their
    /// creation.
    fn xid(&self, plan: &Plan<'_>) -> [u8; 20] {
        let mut id = [0; 20];
        id[..8].copy_from_slice(&plan.run.to_be_bytes());
        id[8..12].copy_from_slice(&self.number.to_be_bytes());
        id[12..].copy_from_slice(&self.begun.to_be_bytes());
        id
    }

    /// Handles one frame of an incoming message.
    pub(super) fn on_message(
        &mut self,
        plan: &Plan<'_>,
        moved: &mut Moved,
        transfer: &TransferEvent<'_>,
    ) -> Result<(), End> {
        let delivery = transfer.delivery_id;
        let Some(bytes) = self.joiner.push(transfer) else {
            return Ok(());
        };

        let queue = self.number as usize;
        let message =
            plan.verifier
                .identify(bytes, &plan.bench.queue[queue], &mut moved.ring.findings)?;
        moved.ring.on_received(queue, message);
        self.received.push_back(Received {
            delivery,
            sequence: message.sequence,
        });
        Ok(())
    }

    /// Renews the credit when half of it is used, unless too many received messages wait.
    pub(super) fn grant(&self, client: &mut Client, plan: &Plan<'_>) -> Result<(), End> {
        if client.credit(self.links.receiver) <= plan.bench.credit / 2
            && self.received.len() <= plan.bench.credit as usize
        {
            client.grant(self.links.receiver, plan.bench.credit)?;
        }
        Ok(())
    }

    /// Handles the outcome of a sent message.
    pub(super) fn on_sent(
        &mut self,
        client: &mut Client,
        plan: &Plan<'_>,
        moved: &mut Moved,
        outcome: &DeliveryOutcome,
        state: Option<&DeliveryState<'_>>,
        now: u64,
    ) -> Result<(), End> {
        if outcome.repeated || outcome.state == Decision::Received {
            return Ok(());
        }

        self.unconfirmed -= 1;
        let accepted = match state {
            Some(DeliveryState::Transactional(state)) => {
                matches!(state.outcome, Some(Outcome::Accepted))
            }
            _ => outcome.state == Decision::Accepted,
        };
        if !accepted {
            let what = format_args!(
                "a message of worker {} was not accepted: {state:?}",
                self.number
            );
            moved.ring.findings.record(what).refused += 1;
        }

        // While the queues are filled, the worker is idle and has no original to acknowledge.
        if plan.mode == Mode::Untransacted && self.phase != Phase::Idle {
            let slot = self.slots[outcome.token as usize];
            self.free.push(outcome.token as u32);
            let verdict = if accepted {
                Verdict::Accept
            } else {
                Verdict::Release
            };
            client.settle(self.links.receiver, slot.delivery, verdict)?;
            self.taken = 1;
            self.done(plan, moved, slot.at_ns, slot.at_ns, now);
        }
        Ok(())
    }

    /// Handles a response of the coordinator.
    pub(super) fn on_answer(
        &mut self,
        client: &mut Client,
        plan: &Plan<'_>,
        moved: &mut Moved,
        outcome: &DeliveryOutcome,
        state: Option<&DeliveryState<'_>>,
        now: u64,
    ) -> Result<(), End> {
        if outcome.repeated {
            return Ok(());
        }

        let answer = response(state);
        match (outcome.token, answer) {
            (BEGIN, Response::Declared(id)) => {
                self.declaring = false;
                if self.phase == Phase::Ending {
                    self.next_txn = Some(id.to_vec());
                } else {
                    self.work_in(id);
                }
                Ok(())
            }
            (END, Response::Accepted) if plan.mode == Mode::Local => {
                self.done(plan, moved, self.ended_ns, self.begun_ns, now);
                self.phase = if self.declaring {
                    Phase::Beginning
                } else {
                    Phase::Idle
                };
                if let Some(id) = self.next_txn.take() {
                    self.work_in(&id);
                }
                Ok(())
            }
            (END | PREPARE | COMMIT, Response::Result(result)) if result.code == 0 => {
                self.advance_branch(client, plan, moved, outcome.token, now)
            }
            (_, answer) => Err(End::Refused(format!(
                "unexpected coordinator response to request {}: {answer:?}",
                outcome.token
            ))),
        }
    }

    /// Takes the next step of the two-phase commit, after the request `completed` has succeeded.
    fn advance_branch(
        &mut self,
        client: &mut Client,
        plan: &Plan<'_>,
        moved: &mut Moved,
        completed: u64,
        now: u64,
    ) -> Result<(), End> {
        let Mode::Branch { commit } = plan.mode else {
            return Err(End::Refused(
                "the coordinator sent an XA response to a local transaction request".into(),
            ));
        };

        let xid = self.xid(plan);
        let format_id = FORMAT_ID;
        let global_id = &xid[..];
        let branch_qualifier = BRANCH_QUALIFIER;
        match completed {
            END => {
                self.phase = Phase::Preparing;
                let prepare = XaPrepare {
                    format_id,
                    global_id,
                    branch_qualifier,
                };
                self.request(client, PREPARE, &Request::Prepare(prepare))
            }
            PREPARE if commit => {
                self.phase = Phase::Committing;
                let commit = XaCommit {
                    format_id,
                    global_id,
                    branch_qualifier,
                    one_phase: false,
                };
                self.request(client, COMMIT, &Request::Commit(commit))
            }
            _ => {
                if !commit {
                    let xid = Xid::new(format_id, global_id, branch_qualifier);
                    moved
                        .prepared
                        .push(xid.map_err(|error| End::Refused(error.to_string()))?);
                }
                self.done(plan, moved, self.ended_ns, self.begun_ns, now);
                self.phase = Phase::Idle;
                Ok(())
            }
        }
    }

    fn work_in(&mut self, id: &[u8]) {
        self.txn.clear();
        self.txn.extend_from_slice(id);
        self.taken = 0;
        self.phase = Phase::Working;
    }

    /// Records the latencies and messages of a finished transaction or single move.
    fn done(&mut self, plan: &Plan<'_>, moved: &mut Moved, ended_ns: u64, begun_ns: u64, now: u64) {
        let counts = plan.span.is_measured(now);
        moved.side.record_start(begun_ns);
        moved
            .side
            .record_done(now, counts.then(|| now.saturating_sub(ended_ns)));
        moved
            .whole
            .record_done(now, counts.then(|| now.saturating_sub(begun_ns)));

        moved.messages += u64::from(self.taken);
        if counts {
            moved.counted += u64::from(self.taken);
        }
    }
}

pub(super) fn plan(bench: &Bench, run: u64, span: Span) -> Plan<'_> {
    let head = message_head(bench.size, Some(bench.durable));
    let mode = match bench.scenario {
        Scenario::Pipe | Scenario::Transform => Mode::Untransacted,
        Scenario::LocalTx => Mode::Local,
        Scenario::Xa => Mode::Branch { commit: true },
        Scenario::Prepare | Scenario::Recover => Mode::Branch { commit: false },
    };
    Plan {
        bench,
        run,
        mode,
        batch: bench.batch.unwrap_or(1),
        span,
        head,
        verifier: Verifier::new(bench, run),
    }
}
