//! Whether this node admits clients, and whether a load balancer should send it any.

use super::connection::Stage;
use super::dials::{Dial, DialKey};
use super::{Peers, admission, founding, node_flags};
use packhorse_catalog::LogPhase;
use packhorse_engine::command::{Alarm, NetworkReply, Refusal, RefusalKind, Reply, Stall};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, Closure};
use packhorse_sasl::scram::hmac;

/// How long a slow node stays ready after its lease. It takes that long to adapt the lease to a store
/// that has suddenly become slow.
const TOLERATED_LAPSE_MS: u64 = 10_000;

/// How long a starting node waits for other nodes to accept or refuse it. This exceeds the time
/// that they need to detect a copied data directory.
const VERIFY_MS: u64 = 7_000;

#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// Since the start, the other nodes have had their chance to refuse this one.
    is_verified: bool,
    deadline_ms: Option<u64>,
    /// Before it was verified, this node dialed a running broker with its own id. This is not
    /// stored, because anyone can claim an id without the cluster's secret.
    has_met_original: bool,
    pub(super) waiters: Vec<Waiter>,
    /// Why this node refuses clients, as last reported to the shards.
    closure: Option<Closure>,
}

/// A command that waits until this node is verified.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) id: u64,
    /// Whether the store had messages at the start.
    pub(super) has_messages: bool,
}

impl Readiness {
    /// Returns whether this node was removed or is a copy, and so must not act for the cluster.
    pub(super) fn is_closed(&self) -> bool {
        !matches!(self.closure, None | Some(Closure::Leaving))
    }

    pub(super) fn may_run_bridges(&self) -> bool {
        self.is_verified && !self.is_closed()
    }
}

/// Returns a 16-bit hash of the cluster's secret. That is enough to notice a changed secret, and
/// too little to confirm a guess of it.
fn secret_hash(cx: &Context) -> Option<u16> {
    let cluster = cx.network.cluster.as_ref()?;
    let [high, low, ..] = hmac(cluster.secret.expose().as_bytes(), cluster.name.as_bytes());
    Some(u16::from_be_bytes([high, low]))
}

impl Peers {
    fn has_node_up(&self) -> bool {
        self.connections
            .values()
            .any(|connection| connection.is_node() && connection.stage == Stage::Up)
    }

    fn node_dials(&self) -> impl Iterator<Item = &Dial> {
        self.dials
            .iter()
            .filter(|(key, _)| matches!(key, DialKey::Node(_)))
            .map(|(_, dial)| dial)
    }

    /// Records what another node's acceptance proves: this node is not a copy, and its secret is
    /// right.
    pub(super) fn on_accepted_by_node(&mut self, cx: &mut Context) {
        self.readiness.has_met_original = false;
        self.node_flags.remove(cx, node_flags::COPY);
        self.node_flags.set(cx, node_flags::SECRET, secret_hash(cx));
    }

    /// Records it if a connection has ended because this node was removed or is a copy. `is_member`
    /// says that the peer has logged in as a node of the cluster.
    pub(super) fn note_refusal(&mut self, cx: &mut Context, is_member: bool, why: &Stall) {
        let is_verdict = is_member && why.text.starts_with(Stall::BY_PEER);
        self.founding.has_gone_back |= is_verdict && why.code == "forked-or-restored";

        match why.code {
            "node-removed" if is_verdict => {
                self.node_flags.insert(cx, node_flags::REMOVED);
                self.node_flags.insert(cx, node_flags::FORGOTTEN);
            }
            // This node is not a copy if another has accepted it. With a shared database, the lease
            // already ensures that only one process runs as this node.
            _ if self.has_node_up() || cx.network.shares_database => {}
            "duplicate-broker" | "forked-or-restored" if is_verdict => {
                self.node_flags.insert(cx, node_flags::COPY)
            }
            "duplicate-broker" if !is_member => {
                self.readiness.has_met_original |= !self.readiness.is_verified
            }
            _ => {}
        }
    }

    /// Returns why this node must refuse clients, if it must.
    fn closure(&self, cx: &Context) -> Option<Closure> {
        cx.network.cluster.as_ref()?;
        if self.node_flags.has(node_flags::REMOVED) {
            Some(Closure::Removed)
        } else if self.node_flags.has(node_flags::COPY) || self.readiness.has_met_original {
            Some(Closure::Copy)
        } else if self.removal.departure.is_some() {
            Some(Closure::Leaving)
        } else {
            None
        }
    }

    /// Tells the shards whether to refuse clients, and answers the commands that wait for
    /// verification. Returns the deadline of a verification that is still pending.
    pub(super) fn update_readiness(&mut self, cx: &mut Context) -> Option<u64> {
        let closure = self.closure(cx);
        if std::mem::replace(&mut self.readiness.closure, closure) != closure {
            if let Some(closure) = closure {
                cx.outbox.warn(closure.refusal().detail);
            }
            cx.outbox.send_to_all(|| Body::Closure(closure));
        }

        self.update_verification(cx)
    }

    /// Ends the wait for other nodes to accept or refuse this one, once one has answered, none is
    /// reachable or the time is up. Answers the commands that wait for that, and returns the
    /// deadline while the wait lasts.
    fn update_verification(&mut self, cx: &mut Context) -> Option<u64> {
        let deadline_ms = *self
            .readiness
            .deadline_ms
            .get_or_insert(cx.now.mono_ms() + VERIFY_MS);
        let nodes = || {
            self.connections
                .values()
                .filter(|connection| connection.is_node())
        };
        let is_alone = nodes().next().is_none() && self.node_dials().all(|dial| dial.failures > 0);
        let is_answered =
            self.readiness.closure.is_some() || nodes().any(|node| node.heard().is_some());
        self.readiness.is_verified |= is_alone
            || is_answered
            || cx.network.shares_database
            || deadline_ms <= cx.now.mono_ms();

        // A broker without known peers and without messages need not wait.
        let is_verified = self.readiness.is_verified;
        let is_new = self.known.is_empty();
        let must_wait = self.is_entering_log(cx) && cx.now.mono_ms() < deadline_ms;
        let is_due =
            |waiter: &mut Waiter| !must_wait && (is_verified || (is_new && !waiter.has_messages));
        for Waiter { id, .. } in self.readiness.waiters.extract_if(.., is_due) {
            cx.outbox.reply(id, Reply::Network(NetworkReply::Done));
        }
        (!is_verified || must_wait).then_some(deadline_ms)
    }

    /// Returns whether this node is about to be current, without any peer having to dial it.
    fn is_entering_log(&self, cx: &Context) -> bool {
        if cx.is_current() || self.readiness.is_closed() {
            return false;
        }

        let has_own_log = cx.catalog.state().log_id() != 0
            && !founding::has_other_members(cx)
            && cx.log.phase() != LogPhase::Missing;
        let has_majority = self.summaries().any(|(_, peer)| peer.has_majority);
        cx.network.shares_database || has_own_log || has_majority
    }

    /// Returns whether this node has the wrong cluster secret. Both ends of a connection see the
    /// mismatch, so this node takes the blame only if it is not the founder and no node has
    /// accepted its secret before.
    fn has_wrong_secret(&self, cx: &Context) -> bool {
        let mut stalls = self.node_dials().filter_map(|dial| dial.stall.as_ref());
        let is_founder = cx.members.is_complete && cx.members.others.is_empty();
        stalls.any(|stall| stall.code == "wrong-secret")
            && !is_founder
            && self.node_flags.get(node_flags::SECRET) != secret_hash(cx)
    }

    /// Fails if a load balancer should send no clients here. The refusal names no address, because
    /// the readiness check needs no login.
    pub(super) fn check_ready(&self, cx: &Context) -> Result<(), Refusal> {
        self.check_not_apart(cx)?;
        let (code, detail) = match self.closure(cx) {
            Some(closure) => return Err(closure.refusal()),
            None if self.draining => (
                "draining",
                "this node is draining or drained; connect to another node",
            ),
            None if self.admission.stays_out() => (
                admission::CONFLICT,
                "this broker's definitions keep it out of its cluster; `packhorse status` lists them",
            ),
            None if self.has_wrong_secret(cx) => (
                "wrong-secret",
                "the other nodes refuse this node's cluster.secret",
            ),
            None => {
                self.check_joined(cx)?;
                if cx.is_current() || is_briefly_behind(cx) {
                    return Ok(());
                }
                (
                    "not-current",
                    "this node is cut off from its cluster, or is catching up with it; connect to another node",
                )
            }
        };
        Err(Refusal {
            kind: RefusalKind::Unavailable,
            code,
            detail: detail.into(),
        })
    }

    pub(super) fn closure_alarm(&self) -> Option<Alarm> {
        let Refusal { code, detail, .. } = self.readiness.closure?.refusal();
        Some(Alarm { code, text: detail })
    }
}

/// Returns whether a node has stopped being current just now, and probably because of slow disks or
/// links. Requests wait until it has caught up, and its clients would gain nothing by moving.
fn is_briefly_behind(cx: &Context) -> bool {
    let lapsed_ms = cx.read_lease().current_until_ms();
    let tolerated_ms = TOLERATED_LAPSE_MS * cx.time_scale();
    let has_just_lapsed = lapsed_ms > 0 && cx.now.mono_ms() - lapsed_ms < tolerated_ms;

    let is_in_log = cx.log.has_entered() && !cx.log.is_superseded();
    has_just_lapsed && is_in_log && cx.is_only_slow()
}
