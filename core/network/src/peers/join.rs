//! When a node of a cluster may route topic messages: only once it knows the subscriptions on the
//! other nodes.
//!
//! A node *joins* once, through its seeds, and is not ready before that. After each later start it
//! *catches up* with the nodes that it knows, but does not wait for those that are down.

use super::connection::Stage;
use super::dials::{Dial, DialKey};
use super::{Peers, host_port};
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
    /// The node there has sent its subscriptions and definitions.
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
            has_joined: self.join.state.routing == Routing::Open,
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
        use SeedState::{Answered, Own, Refused, Unreachable};
        let waited_ms = cx.now.mono_ms() - self.join.started_ms;
        let seeds: Vec<_> = cluster
            .seeds
            .iter()
            .map(|seed| self.seed_state(cluster, seed))
            .collect();
        let all_seeds_are = |states: &[SeedState]| seeds.iter().all(|seed| states.contains(seed));

        // Nodes that all start for the first time form the cluster once each has heard from all.
        let mut reported = self
            .connections
            .values()
            .flat_map(|connection| &connection.members);
        let all_are_new = all_seeds_are(&[Own, Answered])
            && self
                .standings()
                .all(|standing| standing == Standing::SeedsAnswered)
            && reported.all(|member| {
                member.broker == cx.storage.broker_id() || self.has_heard(member.broker)
            });

        // The first seed founds the cluster, even if the other seeds are down.
        let is_founder = seeds.first().is_none_or(|seed| *seed == Own)
            && all_seeds_are(&[Own, Answered, Unreachable]);
        // A broker that stays out because of conflicts goes on serving its own subscriptions.
        let serves_alone = is_founder || !self.join_conflicts.is_empty();
        let has_joined_peer = self
            .standings()
            .any(|standing| standing == Standing::Joined);
        if has_joined || serves_alone || all_are_new || has_joined_peer {
            if waited_ms < WAIT_MS && self.awaits_subscriptions(cx, cluster) {
                return JoinState::WAITING;
            }
            return JoinState::JOINED;
        }

        // The node cannot join yet. Topic messages wait for a while, and are then refused.
        let wait_ms = if all_seeds_are(&[Own, Unreachable, Refused]) {
            FAILED_WAIT_MS
        } else {
            WAIT_MS
        };
        let was_refusing = waited_ms > 0 && self.join.state.routing == Routing::Refused;
        let routing = if waited_ms >= wait_ms || was_refusing {
            Routing::Refused
        } else {
            Routing::Deferred
        };
        let standing = if all_seeds_are(&[Own, Answered]) {
            Standing::SeedsAnswered
        } else {
            Standing::Searching
        };
        JoinState { routing, standing }
    }

    /// Returns whether subscriptions may still arrive, from the local catalog or from a known node.
    /// Nodes that share this one's database are not waited for.
    fn awaits_subscriptions(&self, cx: &Context, cluster: &Cluster) -> bool {
        let is_in_database = |node| {
            cx.network
                .other_nodes
                .iter()
                .any(|other| other.broker == node)
        };
        let is_relayed = |node| cx.members.awaiting_circuit().any(|other| other == node);
        let is_awaited =
            |node| !is_in_database(node) && (self.may_answer(node) || is_relayed(node));

        !cx.catalog.was_in_force() || self.known_members(cluster).any(is_awaited)
    }

    /// Returns whether this node has ever been accepted by another node of the cluster.
    pub(super) fn has_met(&self, cluster: &Cluster) -> bool {
        let has_joined = self
            .join
            .stored
            .as_ref()
            .is_some_and(|(name, joined)| *name == cluster.name && *joined);
        has_joined || self.known_members(cluster).next().is_some()
    }

    /// Returns whether the settings make this node the one that others join.
    pub(super) fn is_first_seed(&self, cluster: &Cluster) -> bool {
        cluster
            .seeds
            .first()
            .is_none_or(|seed| self.seed_state(cluster, seed) == SeedState::Own)
    }

    /// Returns whether this node routes topic messages in its cluster.
    pub(super) fn is_routing(&self) -> bool {
        self.join.settings.is_some() && self.join.state.routing == Routing::Open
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

    /// Returns whether a known node has not sent its subscriptions yet, and has not been found to
    /// be down.
    fn may_answer(&self, node: BrokerId) -> bool {
        let is_untried = |address| {
            self.dial_to(host_port(address))
                .is_none_or(|dial| dial.failures == 0)
        };
        let is_connected = self
            .connections
            .values()
            .any(|connection| connection.opened.member == Some(node));
        !self.has_heard(node)
            && (is_connected || self.known[&node].address.as_ref().is_some_and(is_untried))
    }

    fn seed_state(&self, cluster: &Cluster, seed: &HostPort) -> SeedState {
        if cluster.advertise.as_ref() == Some(seed) {
            return SeedState::Own;
        }
        let Some(dial) = self.dial_to(seed.clone()) else {
            return SeedState::Pending;
        };

        if dial.broker.is_some_and(|node| self.has_heard(node)) {
            return SeedState::Answered;
        }
        if dial.is_own_seed() && dial.failures >= OWN_SEED_ATTEMPTS {
            return SeedState::Own;
        }
        if dial.is_own_seed() || dial.broker.is_some() {
            return SeedState::Pending;
        }

        match &dial.stall {
            Some(stall) if stall.is_refusal() => SeedState::Refused,
            Some(_) => SeedState::Unreachable,
            None => SeedState::Pending,
        }
    }

    fn describe_join(&self, cx: &Context) -> String {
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
            "this node has not joined its cluster, so it refuses messages for topics; start a node of cluster.join, or \
             correct that setting: {}",
            seeds.collect::<Vec<_>>().join(", ")
        )
    }

    /// Fails until this node routes topic messages. The refusal names no address, because the
    /// readiness check needs no login.
    pub(super) fn check_joined(&self) -> Result<(), Refusal> {
        let detail = match self.join.state.routing {
            Routing::Open => return Ok(()),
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
