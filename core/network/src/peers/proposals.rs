//! The commands that the peers put to the catalog, and what continues when each is decided.

use super::founding::Abandoning;
use super::{DialKey, Peers, placement};
use packhorse_catalog::{Command, Decision, Mode, Unavailable};
use packhorse_engine::command::{NetworkCommand, NetworkReply, Refusal, Reply};
use packhorse_engine::context::Context;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{AbandonCause, Service, SessionRef};
use packhorse_model::SortedMap;

/// The pause after upkeep that the log has not accepted.
const RETRY_MS: u64 = 200;

#[derive(Debug)]
pub(super) enum Purpose {
    /// Keeps the marks of nodes and the placements of bridges up to date.
    Upkeep,
    /// Adds the definitions of the joining broker at the other end of this session.
    Admission(SessionRef),
    Abandon(Abandoning),
    /// Carries out an operator's command that adds, replaces, starts or stops a bridge.
    Bridge {
        id: u64,
        command: NetworkCommand,
        is_new: bool,
    },
    BridgeRemoval {
        name: String,
        /// `None` once the command has timed out.
        requester: Option<Requester>,
    },
}

/// An operator's command that waits for the removal of a bridge.
#[derive(Debug)]
pub(super) struct Requester {
    id: u64,
    reply: NetworkReply,
    deadline_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    pending: SortedMap<u64, Purpose>,
    last_token: u64,
    /// No upkeep is proposed before this monotonic time.
    retry_at_ms: u64,
}

impl Proposals {
    pub(super) fn propose(&mut self, cx: &mut Context, command: Command, purpose: Purpose) {
        cx.propose(Service::Lifecycle, self.add(purpose), command);
    }

    /// Removes a bridge that the lanes have released. They cannot take that back, so the removal
    /// waits through any outage, and only the command `id` times out.
    pub(super) fn remove_bridge(
        &mut self,
        cx: &mut Context,
        name: &str,
        id: u64,
        reply: NetworkReply,
    ) {
        let deadline_ms = cx.now.mono_ms() + cx.request_timeout_ms();
        self.register_removal(
            cx,
            name.into(),
            Requester {
                id,
                reply,
                deadline_ms,
            },
        );
    }

    fn register_removal(&mut self, cx: &mut Context, name: String, requester: Requester) {
        let command = placement::remove(cx, &name);
        let requester = Some(requester);
        let token = self.add(Purpose::BridgeRemoval { name, requester });
        cx.register(Service::Lifecycle, token, command);
    }

    /// Answers the commands whose removal takes too long. Returns the next such time.
    pub(super) fn time_out_removals(&mut self, cx: &mut Context) -> Option<u64> {
        let now_ms = cx.now.mono_ms();
        let mut deadlines = Vec::new();
        for purpose in self.pending.values_mut() {
            let Purpose::BridgeRemoval { requester, .. } = purpose else {
                continue;
            };

            if let Some(late) = requester.take_if(|waiting| waiting.deadline_ms <= now_ms) {
                let error = Error::from(Unavailable::OutcomeUnknown);
                cx.outbox.reply(late.id, Reply::Refused(error.into()));
            }
            if let Some(waiting) = requester {
                deadlines.push(waiting.deadline_ms);
            }
        }
        deadlines.into_iter().min()
    }

    fn add(&mut self, purpose: Purpose) -> u64 {
        self.last_token += 1;
        self.pending.insert(self.last_token, purpose);
        self.last_token
    }
}

/// Returns whether any command can be expected to apply now.
pub(super) fn takes_commands(cx: &Context) -> bool {
    match cx.mode() {
        Mode::Single | Mode::Alone => true,
        Mode::Upgrading => false,
        Mode::Log => cx.log.has_entered() && cx.log.status().has_majority && cx.is_current(),
    }
}

impl Peers {
    /// Proposes what the catalog lacks about this node's life cycle and the bridges, one command at
    /// a time. Returns when a pause ends.
    pub(super) fn propose_upkeep(&mut self, cx: &mut Context) -> Option<u64> {
        let proposals = &self.proposals;
        let is_pending = proposals
            .pending
            .values()
            .any(|purpose| matches!(purpose, Purpose::Upkeep));
        if is_pending || self.stopping {
            return None;
        }
        if cx.now.mono_ms() < proposals.retry_at_ms {
            return Some(proposals.retry_at_ms);
        }

        let mut command = Command::new();
        if takes_commands(cx) || cx.mode() == Mode::Upgrading {
            command = self.update_marks(cx, command);
        }
        if takes_commands(cx) {
            command = self.update_placements(cx, command);
        }
        if !command.operations.is_empty() {
            self.proposals.propose(cx, command, Purpose::Upkeep);
        }
        None
    }

    pub(super) fn on_decided(&mut self, cx: &mut Context, token: u64, decision: Decision) {
        let Some(purpose) = self.proposals.pending.remove(&token) else {
            return;
        };

        match (purpose, decision) {
            (Purpose::Upkeep, Decision::Acknowledged { .. }) => {}
            (Purpose::Upkeep, _) => self.proposals.retry_at_ms = cx.now.mono_ms() + RETRY_MS,
            (Purpose::Admission(session), decision) => {
                self.on_admission_decided(cx, session, decision)
            }

            (
                Purpose::Abandon(Abandoning { id, .. }) | Purpose::Bridge { id, .. },
                Decision::Unavailable(why),
            ) => cx
                .outbox
                .reply(id, Reply::Refused(Refusal::from(Error::from(why)))),
            (Purpose::Abandon(Abandoning { id, node }), _) => {
                self.abandon(cx, node, AbandonCause::Command(Some(id)))
            }
            (Purpose::Bridge { id, command, .. }, Decision::Rejected(_)) => {
                self.on_command(cx, id, command)
            }
            (
                Purpose::Bridge {
                    id,
                    command,
                    is_new,
                },
                _,
            ) => self.on_bridge_changed(cx, id, command, is_new),

            (Purpose::BridgeRemoval { name, requester }, Decision::Rejected(_)) => {
                match requester {
                    Some(requester) => self.proposals.register_removal(cx, name, requester),
                    // The later change stands. A new connection brings back the peer's subscriptions.
                    None => self.dials.restart(&DialKey::Bridge(name)),
                }
            }
            (Purpose::BridgeRemoval { requester, .. }, _) => {
                self.update(cx);
                if let Some(Requester { id, reply, .. }) = requester {
                    super::commands::reply_when_durable(cx, id, reply);
                }
            }
        }
    }
}
