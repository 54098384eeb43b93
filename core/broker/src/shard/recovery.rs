//! Gives what the store has recovered to the owners of a shard's state.

use super::RecoveryProgress;
use super::connections::Connections;
use super::owners::Owners;
use packhorse_catalog::{Key, Kind};
use packhorse_engine::mail::{AgentMail, QueueDefinition, REGISTRY};
use packhorse_model::Pattern;
use packhorse_network::lanes::Host;
use packhorse_store::{Meta, MetaKind, Op, Recovered};

impl RecoveryProgress {
    /// Gives a page of recovered items to their owners, and completes their state after the last
    /// page.
    pub(super) fn restore(
        &mut self,
        owners: &mut Owners,
        connections: &mut Connections,
        page: Vec<Recovered>,
    ) {
        owners.queues.recovery().reserve_for(&owners.cx, &page);
        for item in page {
            let Owners {
                cx,
                topology,
                queues,
                transactions,
                lanes,
                ..
            } = owners;
            if queues.retention(cx).recover(&item) {
                continue;
            }

            self.entries += match &item {
                Recovered::Entry(_) => 1,
                Recovered::Page(page) => page.count(),
                _ => 0,
            };

            match item {
                // A transient queue does not survive a restart.
                Recovered::Queue { id, .. } if id.is_transient() => {
                    if cx.owns(id) {
                        cx.storage.batch().push(Op::QueueDelete { id });
                    }
                }
                Recovered::Queue {
                    id,
                    name,
                    settings,
                    next,
                    reserved,
                } => {
                    self.queues += 1;
                    let queue = QueueDefinition {
                        id,
                        name,
                        settings: settings.into(),
                    };
                    topology.insert(cx, &queue);
                    if cx.owns(id) {
                        queues
                            .lifecycle()
                            .insert(cx, topology, queue, next, reserved);
                    }
                    owners.deliver_events(connections);
                }
                Recovered::Meta(meta) => restore_meta(owners, &meta),
                Recovered::NextQueueId(id) => topology.recover_next_id(id),
                Recovered::Lane(lane) => lanes.recover(
                    &mut Host {
                        cx,
                        topology,
                        queues,
                    },
                    &lane,
                ),
                Recovered::Entry(_)
                | Recovered::Page(_)
                | Recovered::BranchOp(_)
                | Recovered::Origins { .. }
                | Recovered::Producer(_)
                | Recovered::DuplicateId { .. } => {
                    queues.unchecked_ids().note_delayed(&item);
                    queues.recovery().recover(cx, item);
                }
                Recovered::Branch(_) | Recovered::Completed { .. } | Recovered::Session(_) => {
                    transactions.recover(cx, queues, item)
                }
            }
        }

        if self.done {
            let has_queues = self.queues > 0;
            owners
                .queues
                .unchecked_ids()
                .finish_recovery(&mut owners.cx, has_queues);
            finish_recovery(owners, connections);
        }
    }
}

/// Gives a recovered metadata record to the owner of its kind.
fn restore_meta(owners: &mut Owners, meta: &Meta) {
    let Owners {
        cx,
        topology,
        queues,
        lanes,
        peers,
        cluster,
        links,
        definitions,
        ..
    } = owners;

    match MetaKind::from_number(meta.kind) {
        Some(MetaKind::Creator) => topology.recover_creator(cx, meta),
        Some(MetaKind::QueueSettings) => topology.recover_own_settings(cx, meta),
        Some(MetaKind::Subscription) => topology.recover_subscription(cx, meta),
        Some(MetaKind::Backoff) => queues.recovery().recover_backoff(cx, meta),
        Some(MetaKind::CommitTime) => queues.recovery().recover_commit_time(cx, meta),
        Some(MetaKind::Publisher) => queues.topics_mut().recover_publisher(meta),
        Some(MetaKind::ForgottenIds) => queues.topics_mut().recover_forgotten_ids(meta),
        Some(MetaKind::UncheckedIds) => queues.unchecked_ids().recover(cx, meta),
        Some(MetaKind::RetainedList) => queues.retention(cx).recover_list(meta),
        Some(MetaKind::BranchActors) => queues.retention(cx).recover_actors(meta),
        Some(MetaKind::ProducerRecord) => cx.recover_producer(meta),
        Some(MetaKind::Paused) => queues.operator(cx).recover_paused(meta),
        Some(MetaKind::Interests | MetaKind::Forwarder) => lanes.recover_topics(cx, queues, meta),
        Some(MetaKind::HomeRelease) => lanes.recover_home_release(cx, meta),
        Some(MetaKind::InTransit) => lanes.recover_in_transit(cx, queues, meta),
        Some(MetaKind::Loan) => lanes.recover_loan(cx, meta),
        Some(MetaKind::ForwardedIds) => lanes.recover_forwarded_ids(cx, meta),
        // Only version 0.2 wrote and used these records.
        Some(MetaKind::OrderedSession) => {}
        Some(MetaKind::BranchStarts) => links.recover_branch_starts(cx, meta),
        Some(MetaKind::Generation) => topology.recover_generation(cx, meta),
        Some(MetaKind::HostGeneration) => definitions.recover_host(cx, meta),
        Some(MetaKind::LapseMark) => queues.recover_lapse_mark(cx, meta),
        Some(MetaKind::Terminating) => queues.recover_terminating(cx, topology, meta),
        Some(MetaKind::CatalogRecord | MetaKind::CatalogHeader | MetaKind::CatalogDisposal) => {
            // The catalog returns the definitions that affect routing, which every shard needs.
            if let Some((Key { kind, name }, value)) =
                cx.catalog.recover(meta, cx.shard() == REGISTRY)
            {
                topology.apply_route(kind, &name, Some(&value[..]));
                if kind == Kind::DeclaredQueue {
                    topology.on_redeclared(cx, &name);
                } else if kind == Kind::Forward {
                    topology.on_forwarding_changed(cx, &name);
                }
            }
        }
        Some(MetaKind::ReservedId) if cx.shard() == REGISTRY => {
            queues.recovery().recover_reserved_id(meta)
        }
        Some(
            MetaKind::Catalog | MetaKind::CatalogCursor | MetaKind::KeptRoute | MetaKind::Upgrade,
        ) => cluster.legacy.recover(cx, meta),
        Some(kind @ MetaKind::UsersFile) => {
            cluster.legacy.recover(cx, meta);
            peers.recover(cx, kind, meta);
        }
        Some(kind @ (MetaKind::ReplayJob | MetaKind::DeletedQueue | MetaKind::Handover)) => {
            owners.executor().replayer().recover(kind, meta)
        }
        Some(kind) => peers.recover(cx, kind, meta),
        None => {}
    }
}

/// Rebuilds the routes between the recovered queues, and starts the services.
fn finish_recovery(owners: &mut Owners, connections: &mut Connections) {
    owners.topology.finish_policy_recovery(&mut owners.cx);
    owners.deliver_events(connections);

    let Owners {
        cx,
        topology,
        queues,
        lanes,
        cluster,
        admin,
        ..
    } = owners;
    cluster.legacy.finish_recovery(cx, topology);
    cluster.reset_mode(cx);
    topology.follow_read_lease(cx);

    let may_resume = admin.replays.has_interrupted_job || cx.network.cluster.is_some();
    queues.retention(cx).finish_recovery(may_resume);

    lanes.resume_forwarded_ids(cx, queues);
    lanes.configure_topics(cx, topology);
    topology.resolve_default_dead_letter_queue(cx);
    queues.subscriptions(cx, topology).restore_subscriptions();
    let mut host = Host {
        cx,
        topology,
        queues,
    };
    lanes.route_topics(&mut host, &Pattern::any());
    owners.deliver_events(connections);

    connections
        .agent
        .on_mail(&mut owners.broker(), AgentMail::Start);
    connections
        .agent
        .on_mail(&mut owners.broker(), AgentMail::Recovered);
    owners.peers.update_join(&mut owners.cx);
    owners.deliver_events(connections);
}
