//! Outgoing connections, each retried forever with exponential back-off.

use packhorse_engine::command::Stall;
use packhorse_engine::context::Context;
use packhorse_engine::io::{Effect, Level};
use packhorse_engine::mail::DialPlan;
use packhorse_engine::options::{BridgeProtocol, Encryption, HostPort};
use packhorse_model::{BrokerId, SortedMap};
use std::fmt;

const FIRST_RETRY_MS: u64 = 100;
const MAX_RETRY_MS: u64 = 3_000;
/// The longest delay for a node. One that returns with an empty disk must be dialed before it founds
/// a cluster of its own, and one that has not joined has nobody who dials it.
const MAX_NODE_RETRY_MS: u64 = 400;
/// The longest delay after a refusal. It exceeds [`MAX_RETRY_MS`] because a refusal usually lasts
/// until an operator acts, and the peer logs each attempt.
const MAX_REFUSED_RETRY_MS: u64 = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DialKey {
    Bridge(String),
    Node(HostPort),
}

#[derive(Debug)]
pub(super) struct Dial {
    pub(super) plan: DialPlan,
    /// Identifies the attempt or connection in progress.
    token: Option<u64>,
    retry_at_ms: u64,
    pub(super) failures: u32,
    /// Why the last attempt failed, until one succeeds.
    pub(super) stall: Option<Stall>,
    /// Who is at the address, as far as is known.
    pub(super) broker: Option<BrokerId>,
    /// The peer's name and the protocol of the latest successful connection.
    pub(super) peer: Option<(String, BridgeProtocol)>,
    pub(super) connects: u64,
    /// Which of a bridge's addresses is in use.
    address_index: usize,
}

impl Dial {
    fn new(plan: DialPlan) -> Dial {
        Dial {
            plan,
            token: None,
            retry_at_ms: 0,
            failures: 0,
            stall: None,
            broker: None,
            peer: None,
            connects: 0,
            address_index: 0,
        }
    }

    fn address(&self) -> &HostPort {
        match &self.plan {
            DialPlan::Bridge(bridge) => {
                let mut addresses = bridge.addresses();
                addresses.nth(self.address_index).unwrap_or(&bridge.peer)
            }
            DialPlan::Node(address, _) => address,
        }
    }

    fn address_count(&self) -> usize {
        match &self.plan {
            DialPlan::Bridge(bridge) => bridge.addresses().count(),
            DialPlan::Node(..) => 1,
        }
    }

    /// Returns whether the address is a seed that led to this node. It is still retried, but
    /// quietly: behind a load balancer or a shared name it may lead to another node next time.
    pub(super) fn is_own_seed(&self) -> bool {
        let is_node = matches!(self.plan, DialPlan::Node(..));
        is_node
            && self
                .stall
                .as_ref()
                .is_some_and(|stall| stall.code == "self-connection")
    }

    pub(super) fn succeed(&mut self, peer: String, protocol: BridgeProtocol) {
        self.failures = 0;
        self.stall = None;
        self.peer = Some((peer, protocol));
        self.connects += 1;
    }
}

impl fmt::Display for Dial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = self.address();
        match &self.plan {
            DialPlan::Bridge(bridge) => write!(f, "bridge \"{}\" to {address}", bridge.name),
            DialPlan::Node(..) => write!(f, "cluster node at {address}"),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Dials {
    dials: SortedMap<DialKey, Dial>,
    last_token: u64,
    /// Failures are logged only for debugging.
    is_quiet: bool,
}

impl Dials {
    /// Returns dials whose tokens follow `last_token`, and whose failures an operator need not see.
    pub(super) fn quiet(last_token: u64) -> Dials {
        Dials {
            dials: SortedMap::new(),
            last_token,
            is_quiet: true,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&DialKey, &Dial)> {
        self.dials.iter()
    }

    pub(super) fn get(&self, key: &DialKey) -> Option<&Dial> {
        self.dials.get(key)
    }

    pub(super) fn by_token(&self, token: u64) -> Option<(&DialKey, &Dial)> {
        self.dials
            .iter()
            .find(|(_, dial)| dial.token == Some(token))
    }

    pub(super) fn by_token_mut(&mut self, token: u64) -> Option<&mut Dial> {
        self.dials
            .values_mut()
            .find(|dial| dial.token == Some(token))
    }

    /// Replaces the set of dials. Each plan comes with the broker that is expected at its address.
    /// A dial keeps its state only if its plan is unchanged.
    pub(super) fn replace(&mut self, wanted: impl Iterator<Item = (DialPlan, Option<BrokerId>)>) {
        let mut old = std::mem::take(&mut self.dials);
        for (plan, broker) in wanted {
            let key = match &plan {
                DialPlan::Bridge(bridge) => DialKey::Bridge(bridge.name.clone()),
                DialPlan::Node(address, _) => DialKey::Node(address.clone()),
            };
            let kept = old.remove(&key).filter(|dial| dial.plan == plan);
            let dial = self
                .dials
                .entry(key)
                .or_insert_with(|| kept.unwrap_or_else(|| Dial::new(plan)));
            dial.broker = dial.broker.or(broker);
        }
    }

    /// Starts the attempts that are due, except to peers that are connected. Returns the time of
    /// the next one.
    pub(super) fn connect(
        &mut self,
        cx: &mut Context,
        is_connected: impl Fn(&DialKey, Option<BrokerId>) -> bool,
    ) -> Option<u64> {
        let mut next = None;
        for (key, dial) in self.dials.iter_mut() {
            if dial.token.is_some() || is_connected(key, dial.broker) {
                continue;
            }
            if dial.retry_at_ms > cx.now.mono_ms() {
                next = Some(dial.retry_at_ms.min(next.unwrap_or(u64::MAX)));
                continue;
            }

            let (tls, encryption) = match &dial.plan {
                DialPlan::Bridge(bridge) => (bridge.tls.clone(), Encryption::Optional),
                DialPlan::Node(_, cluster) => (cluster.tls.clone(), cluster.encryption),
            };
            self.last_token += 1;
            dial.token = Some(self.last_token);
            cx.outbox.effect(Effect::Connect {
                token: self.last_token,
                address: dial.address().clone(),
                tls: tls.map(Box::new),
                encryption,
            });
        }
        next
    }

    /// Ends an attempt or connection, and schedules the next. A repeated failure is logged once.
    pub(super) fn fail(&mut self, cx: &mut Context, token: u64, why: Stall) {
        let is_quiet = self.is_quiet;
        let Some(dial) = self.by_token_mut(token) else {
            return;
        };

        let max_ms = if why.is_refusal() {
            MAX_REFUSED_RETRY_MS
        } else if matches!(dial.plan, DialPlan::Node(..)) {
            MAX_NODE_RETRY_MS
        } else {
            MAX_RETRY_MS
        };
        let rounds = dial.failures / dial.address_count() as u32;
        let delay_ms = (FIRST_RETRY_MS << rounds.min(10)).min(max_ms);
        let jitter_ms = cx.random() % (delay_ms / 2);
        dial.retry_at_ms = cx.now.mono_ms() + delay_ms - jitter_ms;
        dial.token = None;
        dial.failures = dial.failures.saturating_add(1);

        let is_repeated = dial
            .stall
            .replace(why.clone())
            .is_some_and(|last| last == why);
        let is_repeated = is_repeated || (rounds > 0 && dial.address_count() > 1);
        if !is_repeated && !dial.is_own_seed() {
            let level = if is_quiet {
                Level::Debug
            } else if why.code == "closing" {
                Level::Info
            } else {
                Level::Warn
            };
            cx.outbox.log(level, None, format!("{dial}: {}", why.text));
        }

        dial.address_index = (dial.address_index + 1) % dial.address_count();
    }

    /// Gives up the connection of a bridge, which then ends and is dialed again.
    pub(super) fn restart(&mut self, key: &DialKey) {
        self.dials.remove(key);
    }

    /// Makes all attempts due, after an operator has removed the cause of a refusal.
    pub(super) fn retry_now(&mut self) {
        for dial in self.dials.values_mut() {
            dial.retry_at_ms = 0;
            dial.failures = 0;
        }
    }
}
