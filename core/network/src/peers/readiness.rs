//! Whether this node admits clients, and whether a load balancer should send it any.

use super::connection::Stage;
use super::dials::{Dial, DialKey};
use super::{Peers, admission, facts};
use packhorse_engine::command::{Alarm, NetworkReply, Refusal, RefusalKind, Reply, Stall};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, Closure};
use packhorse_sasl::scram::hmac;

/// Limit on the wait for silent nodes after a start. It exceeds the time that a node needs to tell a copy.
const VERIFY_MS: u64 = 7_000;

#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// Since the start, the other nodes have had their chance to refuse this one.
    is_verified: bool,
    deadline_ms: Option<u64>,
    /// Meanwhile it has dialed a running broker with its own id. That needs no secret, so it is not stored.
    has_met_original: bool,
    /// The commands that wait for `is_verified`, each with whether the store had messages.
    pub(super) waiters: Vec<(u64, bool)>,
    /// What the shards were last told.
    closure: Option<Closure>,
}

impl Readiness {
    pub(super) fn may_run_bridges(&self) -> bool {
        self.is_verified && matches!(self.closure, None | Some(Closure::Leaving))
    }
}

/// Sixteen bits tell two secrets apart, and are too few to confirm a guess.
fn secret_hash(cx: &Context) -> Option<u16> {
    let cluster = cx.network.cluster.as_ref()?;
    let [high, low, ..] = hmac(cluster.secret.expose().as_bytes(), cluster.name.as_bytes());
    Some(u16::from_be_bytes([high, low]))
}

impl Peers {
    fn has_node_up(&self) -> bool {
        self.connections
            .values()
            .any(|c| c.opened.member.is_some() && c.stage == Stage::Up)
    }

    fn node_dials(&self) -> impl Iterator<Item = &Dial> {
        self.dials
            .iter()
            .filter(|(key, _)| matches!(key, DialKey::Node(_)))
            .map(|(_, dial)| dial)
    }

    pub(super) fn on_accepted_by_node(&mut self, cx: &mut Context) {
        self.readiness.has_met_original = false;
        self.facts.set(cx, facts::COPY, None);
        self.facts.set(cx, facts::SECRET, secret_hash(cx));
    }

    /// Learns from the end of a connection what the other nodes take this one for.
    pub(super) fn note_refusal(&mut self, cx: &mut Context, is_member: bool, why: &Stall) {
        let is_verdict = is_member && why.text.starts_with(Stall::BY_PEER);
        match why.code {
            "node-removed" if is_verdict => {
                [facts::REMOVED, facts::FORGOTTEN]
                    .into_iter()
                    .for_each(|fact| self.facts.set(cx, fact, Some(1)));
            }
            // The lease decides which process is a database's node.
            _ if self.has_node_up() || cx.network.shares_database => {}
            "duplicate-broker" | "forked-or-restored" if is_verdict => {
                self.facts.set(cx, facts::COPY, Some(1))
            }
            "duplicate-broker" if !is_member => {
                self.readiness.has_met_original |= !self.readiness.is_verified
            }
            _ => {}
        }
    }

    fn closure(&self, cx: &Context) -> Option<Closure> {
        cx.network.cluster.as_ref()?;
        if self.facts.has(facts::REMOVED) {
            Some(Closure::Removed)
        } else if self.facts.has(facts::COPY) || self.readiness.has_met_original {
            Some(Closure::Copy)
        } else {
            self.removal.departure.as_ref().map(|_| Closure::Leaving)
        }
    }

    /// Returns when to look again.
    pub(super) fn update_readiness(&mut self, cx: &mut Context) -> Option<u64> {
        let closure = self.closure(cx);
        if std::mem::replace(&mut self.readiness.closure, closure) != closure {
            closure
                .iter()
                .for_each(|closure| cx.outbox.warn(closure.refusal().detail));
            cx.outbox.send_to_all(|| Body::Closure(closure));
        }
        let deadline_ms = *self
            .readiness
            .deadline_ms
            .get_or_insert(cx.now.mono_ms() + VERIFY_MS);
        let nodes = || {
            self.connections
                .values()
                .filter(|connection| connection.opened.member.is_some())
        };
        let is_alone = nodes().next().is_none() && self.node_dials().all(|dial| dial.failures > 0);
        let is_answered = closure.is_some() || nodes().any(|node| node.heard().is_some());
        self.readiness.is_verified |= is_alone
            || is_answered
            || cx.network.shares_database
            || deadline_ms <= cx.now.mono_ms();
        let (is_verified, is_new) = (self.readiness.is_verified, self.known.is_empty());
        for (id, _) in self.readiness.waiters.extract_if(.., |(_, has_messages)| {
            is_verified || is_new && !*has_messages
        }) {
            cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
        }
        (!is_verified).then_some(deadline_ms)
    }

    /// Both ends of a connection see a wrong secret. It is this node's unless another has accepted it before.
    fn has_wrong_secret(&self, cx: &Context) -> bool {
        let mut stalls = self.node_dials().filter_map(|dial| dial.stall.as_ref());
        let is_founder = cx.members.is_complete && cx.members.others.is_empty();
        stalls.any(|stall| stall.code == "wrong-secret")
            && !is_founder
            && self.facts.get(facts::SECRET) != secret_hash(cx)
    }

    /// A refusal names no address, because readiness is public.
    pub(super) fn check_ready(&self, cx: &Context) -> Result<(), Refusal> {
        self.check_not_apart(cx)?;
        let (code, detail) = match self.closure(cx) {
            Some(closure) => return Err(closure.refusal()),
            None if self.draining => (
                "draining",
                "this node is draining or drained; connect to another node",
            ),
            None if !self.join_conflicts.is_empty() => (
                admission::CONFLICT,
                "this broker's definitions keep it out of its cluster; `packhorse status` lists them",
            ),
            None if self.has_wrong_secret(cx) => (
                "wrong-secret",
                "the other nodes refuse this node's cluster.secret",
            ),
            None => return self.check_joined(),
        };
        Err(Refusal {
            kind: RefusalKind::Unavailable,
            code,
            detail: detail.into(),
        })
    }

    pub(super) fn closure_alarm(&self) -> Option<Alarm> {
        self.readiness
            .closure
            .map(Closure::refusal)
            .map(|Refusal { code, detail, .. }| Alarm { code, text: detail })
    }
}
