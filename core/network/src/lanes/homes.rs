//! Which node is the home of each queue (`docs/decisions/0048-home-nodes.md`).
//!
//! The catalog has one record for each home. A node takes a vacant home for itself, and after that
//! only the home changes the record. Each command names the revision that it replaces, so a late
//! one has no effect.

use super::{Env, Host, Lanes};
use packhorse_catalog::{Command, Disposal, Key, Kind, Mode, Operation};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    HomeChange, HomeRecord, HomeRequest, HomeTenure, HomesMail, REGISTRY, ServiceEvent,
    SubscriptionKey, hex,
};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, QueueId, QueueKind, ShardId, SortedMap};
use packhorse_store::{Meta, MetaKind};

#[derive(Debug, Default)]
pub(super) struct Homes {
    /// This shard's copy of the durable records, by their names.
    by_queue: SortedMap<String, HomeRecord>,
    /// The log takes commands, as far as the registry knows.
    has_log: bool,
    /// Registry only.
    releases: SortedMap<String, Release>,
}

/// A stored note that this node has proposed to yield or lease a home. The log may accept that
/// after a crash, so the next run must not rely on its stored record.
#[derive(Debug)]
struct Release {
    revision: u64,
    is_of_earlier_run: bool,
}

impl Env<'_> {
    /// Returns the key of the queue's record in the catalog.
    pub(super) fn record_key(&self) -> Option<Key> {
        if self.id.kind() == QueueKind::Subscription {
            let binding = self.topology.subscriptions().by_id(self.id)?;
            Some(binding.key.as_ref()?.record_key())
        } else {
            Some(Key::new(Kind::Queue, self.queue()?.name().as_str()))
        }
    }

    pub(super) fn home_record(&self) -> Option<HomeRecord> {
        let homes = &self.shared.homes.by_queue;
        if homes.is_empty() {
            return None;
        }
        homes.get(&self.record_key()?.home().name).copied()
    }
}

impl Homes {
    /// Returns whether a change of a home would now be decided promptly.
    pub(super) fn can_change(&self, cx: &Context) -> bool {
        self.has_log && cx.is_current()
    }

    /// Settles the releases of earlier runs. Fixing the home succeeds only if the release has not.
    fn revoke_releases(&mut self, cx: &mut Context) {
        for name in Vec::from_iter(self.releases.keys().cloned()) {
            self.drop_decided_release(cx, &name);
            if let Some(release) = self.releases.get(&name) {
                let request = HomeRequest {
                    revision: release.revision,
                    name,
                    change: HomeChange::Fix,
                };
                propose(cx, &request);
            }
        }
    }

    fn drop_decided_release(&mut self, cx: &mut Context, name: &str) {
        if let Some(release) = self.releases.get(name)
            && !has_revision(cx, name, release.revision)
        {
            self.releases.remove(name);
            cx.storage
                .set_meta(MetaKind::HomeRelease, name.encode(), None);
        }
    }

    fn on_request(&mut self, cx: &mut Context, request: HomeRequest) {
        if !has_revision(cx, &request.name, request.revision) {
            return;
        }
        if request.change == HomeChange::Fix {
            return propose(cx, &request);
        }

        let release = Release {
            revision: request.revision,
            is_of_earlier_run: false,
        };
        self.releases.insert(request.name.clone(), release);
        cx.storage.set_meta(
            MetaKind::HomeRelease,
            request.name.encode(),
            Some(request.revision.encode()),
        );
        cx.send_when_durable(REGISTRY, HomesMail::ReleaseStored(request).into());
    }

    /// Tells all shards a queue's home, once its record is durable.
    fn announce(&mut self, cx: &mut Context, name: &str) {
        self.drop_decided_release(cx, name);

        let home = self.read(cx, name);
        for shard in 0..cx.config.shards {
            cx.send_when_durable(ShardId(shard), HomesMail::Changed(name.into(), home).into());
        }
    }

    fn read(&self, cx: &Context, name: &str) -> Option<HomeRecord> {
        let record = cx.catalog.get(Kind::Home, name)?;
        let is_in_doubt = self
            .releases
            .get(name)
            .is_some_and(|release| release.is_of_earlier_run);
        let tenure = match record.holder {
            None if !is_in_doubt => HomeTenure::Fixed,
            Some(holder) if holder == cx.log.holder() => HomeTenure::Leased,
            _ => HomeTenure::InDoubt,
        };

        Some(HomeRecord {
            node: BrokerId::decode(&record.value).ok()?,
            revision: record.revision,
            tenure,
        })
    }
}

impl Lanes {
    /// Takes in the stored note that this node may have given up a home.
    pub fn recover_home_release(&mut self, cx: &Context, meta: &Meta) {
        if cx.shard() == REGISTRY
            && let Ok(name) = String::decode(&meta.key)
            && let Some(Ok(revision)) = meta.value.as_deref().map(u64::decode)
        {
            let release = Release {
                revision,
                is_of_earlier_run: true,
            };
            self.shared.homes.releases.insert(name, release);
        }
    }

    /// Handles an event of the service for home nodes.
    pub fn on_service(&mut self, host: &mut Host<'_>, event: ServiceEvent) {
        let cx = &mut *host.cx;
        let homes = &mut self.shared.homes;
        match event {
            ServiceEvent::Started => homes.revoke_releases(cx),
            // Release 0.2.0 kept something else under the empty name.
            ServiceEvent::Defined(_, name) if name.is_empty() => {}
            ServiceEvent::Defined(_, name) => homes.announce(cx, &name),
            ServiceEvent::LogChanged => {
                let has_log = match cx.mode() {
                    Mode::Log => cx.log.status().has_majority,
                    Mode::Alone => true,
                    Mode::Single | Mode::Upgrading => false,
                };
                if has_log != homes.has_log {
                    cx.outbox
                        .send_to_others(|| HomesMail::HasLog(has_log).into());
                    self.on_homes_mail(host, HomesMail::HasLog(has_log));
                }
            }

            ServiceEvent::MembersChanged(_) => self.review(),
            ServiceEvent::ReadLeaseChanged | ServiceEvent::ClaimsLost => {
                self.visit_ordered_queues()
            }
            ServiceEvent::Timer(queue) => self.shared.visit_schedule.push(QueueId(queue)),

            ServiceEvent::Request(..)
            | ServiceEvent::Response { .. }
            | ServiceEvent::Decided { .. } => {}
        }
    }

    pub(super) fn on_homes_mail(&mut self, host: &mut Host<'_>, mail: HomesMail) {
        match mail {
            HomesMail::Wanted { queue, generation } => take_vacant(host.cx, &queue, generation),
            HomesMail::Change(request) => self.shared.homes.on_request(host.cx, request),
            HomesMail::ReleaseStored(request) => propose(host.cx, &request),
            HomesMail::Changed(name, home) => self.on_home_changed(host, name, home),
            HomesMail::HasLog(has_log) => {
                self.shared.homes.has_log = has_log;
                self.visit_ordered_queues();
            }
        }
    }

    fn visit_ordered_queues(&mut self) {
        for (id, queue_lanes) in self.by_queue.iter() {
            if queue_lanes.ordering.is_some() {
                self.shared.visit_schedule.push(*id);
            }
        }
    }

    fn on_home_changed(&mut self, host: &mut Host<'_>, name: String, home: Option<HomeRecord>) {
        let queue = Key::of_home(&name);
        let id = if queue.kind == Kind::Subscription {
            let key = SubscriptionKey::from_record_name(&queue.name);
            host.topology.subscriptions().by_key(&key).map(|(id, _)| id)
        } else {
            let found = host.topology.directory().by_name(&queue.name);
            found.map(|queue| queue.id)
        };
        let before = match home {
            Some(home) => self.shared.homes.by_queue.insert(name.clone(), home),
            None => self.shared.homes.by_queue.remove(&name),
        };
        let Some(id) = id.filter(|id| host.cx.owns(*id)) else {
            return;
        };

        if let (Some(before), Some(home)) = (before, home)
            && before.node != home.node
            && host.cx.members.is_complete
        {
            let node = node_name(host.cx, home.node);
            let kind = queue.kind.name();
            let name = &queue.name;
            host.cx.outbox.info(format!(
                "{kind} \"{name}\" now has its home on node \"{node}\""
            ));
        }
        self.at(host, id, |queue_lanes, env| queue_lanes.set_home(env, home));
    }
}

/// Returns a node's name, or its id if the name is unknown.
pub fn node_name(cx: &Context, node: BrokerId) -> String {
    match cx.members.others.get(&node) {
        Some(member) => member.name.clone(),
        None if node == cx.storage.broker_id() => cx.config.broker_name.clone(),
        None => hex(node),
    }
}

fn has_revision(cx: &Context, name: &str, revision: u64) -> bool {
    let record = cx.catalog.get(Kind::Home, name);
    record.is_some_and(|record| record.revision == revision)
}

/// Proposes this node as the home of a queue that has none, or whose home has left the cluster. The
/// queue repeats its request until the record changes, so the decision is not needed.
fn take_vacant(cx: &mut Context, queue: &Key, generation: u64) {
    let home = queue.home();
    let name = home.name.as_str();
    let mut command = Command::new()
        .if_generation(queue.kind, &queue.name, generation)
        .require(cx.catalog.unchanged(Kind::Home, name))
        .put(Kind::Home, name, cx.storage.broker_id().encode());

    if let Some(value) = cx.catalog.value(Kind::Home, name)
        && let Ok(home) = BrokerId::decode(value)
    {
        if home == cx.storage.broker_id() || cx.catalog.state().is_member(home) {
            return;
        }
        command = command.if_absent(Kind::Node, &hex(home));
    }

    cx.propose_then(command, |_, _| {});
}

/// Proposes a change of this node's home. Whether it is accepted or rejected, the record then has
/// another revision, which tells the queue.
fn propose(cx: &mut Context, request: &HomeRequest) {
    let name = request.name.as_str();
    let own = cx.storage.broker_id().encode();

    // The record is created anew, because a put would keep the holder of a claim.
    let vacate = Command::new()
        .if_revision(Kind::Home, name, request.revision)
        .delete(Kind::Home, name, Disposal::Keep);
    let command = match request.change {
        HomeChange::Fix => vacate.put(Kind::Home, name, own),
        HomeChange::Lease => vacate.with(Operation::Claim {
            key: Key::new(Kind::Home, name),
            value: own.into(),
        }),
        HomeChange::Yield(Some(successor)) => vacate.put(Kind::Home, name, successor.encode()),
        HomeChange::Yield(None) => vacate,
    };
    cx.register_then(command, |_, _| {});
}
