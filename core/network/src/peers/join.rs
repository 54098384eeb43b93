//! When a node of a cluster may route topic messages: only once it knows the subscriptions on the
//! other nodes.
//!
//! A node joins once, through its seeds, and is not ready before that. After each later start it
//! catches up with the nodes that it knows, but does not wait for those that are down.

use super::connection::Stage;
use super::dials::{Dial, DialKey};
use super::{Peers, host_port};
use packhorse_catalog::Mode;
use packhorse_engine::command::{Alarm, Refusal, RefusalKind};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, ClusterMail, KnownNodes, LanesMail, REGISTRY, Routing};
use packhorse_engine::options::{Cluster, HostPort};
use packhorse_lane::wire::{Standing, Wire};
use packhorse_model::BrokerId;
use packhorse_store::MetaKind;

/// How long after a start topic messages wait for the answers of other nodes.
const WAIT_MS: u64 = 10_000;
/// Replaces [`WAIT_MS`] once all seeds have failed. It leaves time for seeds that were started
/// together with this node.
const FAILED_WAIT_MS: u64 = 2_000;
/// How often a seed must lead back to this node to count as its own address. Once is not enough,
/// because a load balancer may choose another node next time.
const OWN_SEED_ATTEMPTS: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Join {
    /// The cluster's name, and whether this node has joined it.
    pub(super) stored: Option<(String, bool)>,
    /// This is the broker's first run in a cluster of the configured name.
    pub(super) is_first_run: bool,
    /// The name and the seeds that `state` is for.
    settings: Option<(String, Vec<HostPort>)>,
    /// When the wait for other nodes began, in monotonic milliseconds.
    started_ms: u64,
    state: JoinState,
    /// Whether a node may be about to connect, as last reported to the lanes.
    is_connecting: bool,
}

/// How far this node has got in joining.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct JoinState {
    /// What happens to topic messages here.
    routing: Routing,
    /// What the other nodes are told.
    standing: Standing,
}

impl JoinState {
    const WAITING: JoinState = JoinState {
        routing: Routing::Deferred,
        standing: Standing::Searching,
    };
    const JOINED: JoinState = JoinState {
        routing: Routing::Open,
        standing: Standing::Joined,
    };

    fn mail(self) -> Body {
        Body::Lanes(LanesMail::Joining(self.routing, self.standing))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SeedState {
    /// The seed is this node's own address.
    Own,
    /// The node there has said which log it has.
    Answered,
    Unreachable,
    /// A broker is there, but one side has refused the other.
    Refused,
    Pending,
}

impl Peers {
    /// Advances the join, and tells the lanes if its state has changed. Returns the next time at
    /// which a wait may end.
    pub fn update_join(&mut self, cx: &mut Context) -> Option<u64> {
        if cx.shard() != REGISTRY {
            return None;
        }

        let network = cx.network.clone();
        let state = match &network.cluster {
            Some(cluster) => self.advance_join(cx, cluster),
            None => {
                self.admission.join_attempts.reset();
                self.join.settings = None;
                JoinState::JOINED
            }
        };

        let before = std::mem::replace(&mut self.join.state, state);
        if before != state {
            match (before.routing, state.routing) {
                (Routing::Deferred, Routing::Refused) => cx.outbox.warn(self.describe_join(cx)),
                (Routing::Refused, Routing::Open) => cx.outbox.info("joined the cluster".into()),
                _ => {}
            }
            // Routing stops at once, but begins only when what was learned from the other nodes is
            // stored.
            if state.routing != Routing::Open {
                cx.outbox.post(state.mail());
            }
            cx.send_when_durable(REGISTRY, state.mail());
        }

        if state.routing == Routing::Open {
            return None;
        }
        let deadlines = [FAILED_WAIT_MS, WAIT_MS].map(|ms| self.join.started_ms + ms);
        deadlines
            .into_iter()
            .find(|at_ms| *at_ms > cx.now.mono_ms())
    }

    /// Tells the lanes whether a node may be about to connect. That includes the moment in which
    /// one session replaces another, because the node at its other end keeps routing.
    pub(super) fn report_connecting(&mut self, cx: &mut Context) {
        let mut nodes = self
            .connections
            .values()
            .filter(|connection| connection.is_node());
        let is_connecting = self.join.state.routing == Routing::Deferred
            || nodes.any(|node| !matches!(node.stage, Stage::Up | Stage::Ending { .. }));
        if std::mem::replace(&mut self.join.is_connecting, is_connecting) != is_connecting {
            cx.outbox
                .post(Body::Lanes(LanesMail::Connecting(is_connecting)));
        }

        // The cluster layer gets the same news, together with the known nodes.
        let known = cx.network.cluster.as_ref().map(|cluster| KnownNodes {
            names: self
                .known_members(cluster)
                .map(|node| (node, self.known[&node].node.clone()))
                .collect(),
            advertised: self.advertised_addresses(),
            is_connecting,
            has_joined: self.check_joined(cx).is_ok(),
        });
        if self.reported != known {
            self.reported.clone_from(&known);
            cx.outbox
                .post(ClusterMail::Known(known.unwrap_or_default()).into());
        }
    }

    /// Returns the new state of the join, and stores whether this node has ever joined.
    fn advance_join(&mut self, cx: &mut Context, cluster: &Cluster) -> JoinState {
        let stored = self
            .join
            .stored
            .as_ref()
            .filter(|(name, _)| *name == cluster.name)
            .map(|(_, joined)| *joined);
        self.join.is_first_run |= stored.is_none();
        // Older versions stored no such record. A node upgraded from one has joined if it knows
        // other members.
        let has_joined = stored.unwrap_or_else(|| self.known_members(cluster).next().is_some());

        let is_new = self.restart_if_reconfigured(cx, cluster, has_joined);
        let is_open = !is_new && self.join.state.routing == Routing::Open;
        let state = if is_open {
            self.join.state
        } else {
            self.assess(cx, cluster, has_joined)
        };

        let has_answer = self.standings().next().is_some();
        let has_joined = has_joined || (state.routing == Routing::Open && has_answer);
        if stored != Some(has_joined) {
            let joined = self.join.stored.insert((cluster.name.clone(), has_joined));
            cx.storage
                .set_meta(MetaKind::JoinedCluster, Vec::new(), Some(joined.encode()));
        }
        state
    }

    /// Restarts the wait for other nodes if the cluster's name has changed, or its seeds have
    /// before the first join. Returns whether it did.
    fn restart_if_reconfigured(
        &mut self,
        cx: &mut Context,
        cluster: &Cluster,
        has_joined: bool,
    ) -> bool {
        let old = self
            .join
            .settings
            .replace((cluster.name.clone(), cluster.seeds.clone()));
        let is_new = old.is_none_or(|(name, seeds)| {
            name != cluster.name || (!has_joined && seeds != cluster.seeds)
        });

        if is_new {
            self.join.started_ms = cx.now.mono_ms();
            if cx
                .network
                .other_nodes
                .iter()
                .any(|node| !node.virtual_queues.is_empty())
            {
                // The other nodes' queues for virtual topics may not exist here yet, and would miss
                // messages.
                self.join.state = JoinState::WAITING;
                cx.outbox.post(JoinState::WAITING.mail());
            }
        }

        is_new
    }

    /// Decides whether a node that does not route topic messages yet may begin to.
    fn assess(&self, cx: &Context, cluster: &Cluster, has_joined: bool) -> JoinState {
        let waited_ms = cx.now.mono_ms() - self.join.started_ms;

        // A broker that stays out because of conflicts goes on serving its own subscriptions.
        let is_member = cx.is_current() && cx.mode() != Mode::Single && !self.is_joiner(cx);
        if has_joined || is_member || self.admission.stays_out() {
            if waited_ms < WAIT_MS && self.awaits_subscriptions(cx, cluster, waited_ms) {
                return JoinState::WAITING;
            }
            return JoinState::JOINED;
        }

        // The node cannot join yet. Topic messages wait for a while, and are then refused.
        use SeedState::{Own, Refused, Unreachable};
        let has_failed = self.all_seeds_are(cluster, &[Own, Unreachable, Refused])
            && !self.is_first_seed(cluster);
        let wait_ms = if has_failed { FAILED_WAIT_MS } else { WAIT_MS };
        let was_refusing = waited_ms > 0 && self.join.state.routing == Routing::Refused;
        let routing = if waited_ms >= wait_ms || was_refusing {
            Routing::Refused
        } else {
            Routing::Deferred
        };
        JoinState {
            routing,
            standing: Standing::Searching,
        }
    }

    /// Returns whether subscriptions may still arrive, from the local catalog or from another node.
    fn awaits_subscriptions(&self, cx: &Context, cluster: &Cluster, waited_ms: u64) -> bool {
        let is_relayed = |node| cx.members.awaiting_circuit().any(|other| other == node);
        let is_answering = self
            .connections
            .values()
            .filter_map(|connection| connection.opened.member)
            .any(|node| {
                let is_member =
                    self.known.contains_key(&node) || cx.catalog.state().is_member(node);
                is_member && !self.has_heard(node)
            });

        // A database has the durable subscriptions, so a silent node gets less time there.
        let awaits_dials = !cx.network.shares_database || waited_ms < FAILED_WAIT_MS;
        let known = self
            .known_members(cluster)
            .filter(|node| !self.has_heard(*node));
        let is_dialing = known
            .filter_map(|node| self.known[&node].address.as_ref().map(host_port))
            .chain(cluster.discovered.iter().cloned())
            .any(|address| self.is_untried(address));

        !cx.catalog.was_in_force()
            || is_answering
            || (awaits_dials && is_dialing)
            || self.known_members(cluster).any(is_relayed)
    }

    fn all_seeds_are(&self, cluster: &Cluster, states: &[SeedState]) -> bool {
        cluster
            .seeds
            .iter()
            .all(|seed| states.contains(&self.seed_state(cluster, seed)))
    }

    pub(super) fn reaches_seeds(&self, cluster: &Cluster) -> bool {
        self.all_seeds_are(cluster, &[SeedState::Own, SeedState::Answered])
    }

    /// Returns whether the settings make this node the one that others join.
    pub(super) fn is_first_seed(&self, cluster: &Cluster) -> bool {
        cluster
            .seeds
            .first()
            .is_none_or(|seed| self.seed_state(cluster, seed) == SeedState::Own)
    }

    /// Returns how far each node that has answered has got in joining.
    fn standings(&self) -> impl Iterator<Item = Standing> {
        self.connections
            .values()
            .filter_map(|connection| connection.heard())
    }

    fn has_heard(&self, node: BrokerId) -> bool {
        self.connections.values().any(|connection| {
            connection.opened.member == Some(node) && connection.heard().is_some()
        })
    }

    fn dial_to(&self, address: HostPort) -> Option<&Dial> {
        self.dials.get(&DialKey::Node(address))
    }

    /// Returns whether the node at an address has neither answered nor been found to be down.
    fn is_untried(&self, address: HostPort) -> bool {
        self.dial_to(address).is_none_or(|dial| {
            dial.failures == 0 && !dial.broker.is_some_and(|node| self.has_heard(node))
        })
    }

    fn seed_state(&self, cluster: &Cluster, seed: &HostPort) -> SeedState {
        if cluster.advertise.as_ref() == Some(seed) {
            return SeedState::Own;
        }
        let Some(dial) = self.dial_to(seed.clone()) else {
            return SeedState::Pending;
        };

        if self.summaries().any(|(node, _)| Some(node) == dial.broker) {
            return SeedState::Answered;
        }
        if dial.is_own_seed() && dial.failures >= OWN_SEED_ATTEMPTS {
            return SeedState::Own;
        }
        let is_down = dial
            .stall
            .as_ref()
            .is_some_and(|stall| stall.code == "unreachable");
        if dial.is_own_seed() || (dial.broker.is_some() && !is_down) {
            return SeedState::Pending;
        }

        match &dial.stall {
            Some(stall) if stall.is_refusal() => SeedState::Refused,
            Some(_) => SeedState::Unreachable,
            None => SeedState::Pending,
        }
    }

    fn describe_join(&self, cx: &Context) -> String {
        if self.founding.has_met_cluster && self.summaries().next().is_some() {
            return "this node has found its cluster but is not admitted yet, so it refuses messages; that needs a \
                    majority, so see `packhorse status` on a node that has joined"
                .into();
        }

        let seeds = cx
            .network
            .cluster
            .iter()
            .flat_map(|cluster| &cluster.seeds)
            .map(|seed| {
                let stall = self
                    .dial_to(seed.clone())
                    .and_then(|dial| dial.stall.as_ref());
                format!(
                    "{seed} ({})",
                    stall.map_or("no node there has joined", |stall| &stall.text)
                )
            });
        format!(
            "this node has not joined its cluster, so it refuses messages; start the nodes of cluster.join, correct \
             that setting, or run `packhorse cluster bootstrap` to found a new cluster without them: {}",
            seeds.collect::<Vec<_>>().join(", ")
        )
    }

    /// Fails until this node routes topic messages. The refusal names no address, because the
    /// readiness check needs no login.
    pub(super) fn check_joined(&self, cx: &Context) -> Result<(), Refusal> {
        let detail = match self.join.state.routing {
            Routing::Open => return Ok(()),
            // After a take-over, only topic messages wait for the other nodes.
            Routing::Deferred if cx.network.shares_database && cx.log.has_entered() => {
                return Ok(());
            }
            Routing::Deferred => {
                "this node is waiting for the subscriptions of the other nodes; try again soon"
            }
            Routing::Refused => {
                "this node has not joined its cluster; `packhorse status` shows why"
            }
        };
        Err(Refusal {
            kind: RefusalKind::Unavailable,
            code: "not-joined",
            detail: detail.into(),
        })
    }

    pub(super) fn join_alarm(&self, cx: &Context) -> Option<Alarm> {
        (self.join.state.routing == Routing::Refused).then(|| Alarm {
            code: "not-joined",
            text: self.describe_join(cx),
        })
    }
}
