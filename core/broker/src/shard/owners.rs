//! Holds the owners of a shard's state, and delivers mail and events to them. It makes no decisions
//! of its own.

use super::connections::Connections;
use crate::admin::{Admin, Executor};
use crate::cluster::Cluster;
use crate::definitions::{Definitions, Reconciler};
use packhorse_engine::config::Config;
use packhorse_engine::context::Context;
use packhorse_engine::io::Effect;
use packhorse_engine::mail::{
    AGENT, Answer, Body, LanesMail, LinkRef, QueuesMail, Service, ServiceEvent,
};
use packhorse_engine::queues::{Preservation, QueueSet};
use packhorse_engine::topology::Topology;
use packhorse_engine::transactions::Transactions;
use packhorse_frontends::LinkNames;
use packhorse_model::{Now, Seed, ShardId};
use packhorse_network::lanes::{Host, Lanes};
use packhorse_network::peers::Peers;
use packhorse_session::cluster::{Browsing, CALLING_NODES, CURSORS, ClusterXa, OTHER_NODES};
use packhorse_session::links::{Broker, Event, Links, TemporaryService};
use packhorse_store::Store;
use std::sync::Arc;

/// The components of a shard. Each owns one part of its state.
pub(super) struct Owners {
    pub(super) cx: Context,
    pub(super) topology: Topology,
    pub(super) definitions: Definitions,
    pub(super) queues: QueueSet,
    pub(super) transactions: Transactions,
    pub(super) lanes: Lanes,
    pub(super) peers: Peers,
    pub(super) cluster: Cluster,
    pub(super) links: Links,
    pub(super) admin: Admin,
    pub(super) names: LinkNames,
    pub(super) preservation: Preservation,
}

impl Owners {
    pub(super) fn new(config: Arc<Config>, id: ShardId, seed: Seed, store: &impl Store) -> Owners {
        let shards = config.shards;
        let cx = Context::new(config, id, seed, store);

        let mut queues = QueueSet::new(seed);
        queues.configure_paging(&cx, None);

        Owners {
            topology: Topology::new(shards, seed),
            definitions: Definitions::default(),
            queues,
            transactions: Transactions::new(&cx, store.run()),
            lanes: Lanes::default(),
            peers: Peers::default(),
            cluster: Cluster::default(),
            links: Links::default(),
            admin: Admin::default(),
            names: LinkNames::new(shards),
            preservation: Preservation::default(),
            cx,
        }
    }

    pub(super) fn broker(&mut self) -> Broker<'_> {
        Broker::new(
            &mut self.cx,
            &mut self.topology,
            &mut self.queues,
            &mut self.transactions,
            &mut self.links,
        )
    }

    fn reconciler(&mut self) -> Reconciler<'_> {
        let Owners {
            cx,
            topology,
            queues,
            links,
            definitions,
            ..
        } = self;
        Reconciler {
            state: definitions,
            cx,
            topology,
            queues,
            links,
        }
    }

    pub(super) fn executor(&mut self) -> Executor<'_> {
        let Owners {
            cx,
            topology,
            queues,
            transactions,
            admin,
            ..
        } = self;
        Executor {
            admin,
            cx,
            topology,
            queues,
            transactions,
        }
    }

    /// Gives one piece of mail, or one local event, to the component that it is for.
    pub(super) fn deliver(&mut self, connections: &mut Connections, body: Body) {
        let Owners {
            cx,
            topology,
            queues,
            ..
        } = self;

        match body {
            Body::Access(access) => {
                self.lanes.review();
                let mut broker = self.broker();
                broker.set_access(access, |broker, id, event| {
                    connections.notify(broker, id, event)
                });
                connections
                    .for_each(|_, frontend| frontend.on_event(&mut broker, Event::AccessChanged));
            }

            Body::Agent(mail) => connections.agent.on_mail(&mut self.broker(), *mail),
            Body::Definitions(mail) => self.reconciler().on_mail(*mail),
            Body::Closure(closure) => {
                cx.cluster.set_closure(closure);
                // No message is to blame when the node sends its clients away.
                if closure.is_some() {
                    queues.excuse_rollbacks();
                } else {
                    queues.count_rollbacks();
                }

                connections.for_each(|_, frontend| {
                    frontend.on_event(&mut self.broker(), Event::AccessChanged)
                });
            }

            Body::StoreSilent => queues.require_new_marks(),
            Body::Producer(record) => cx.add_producer(*record),
            Body::Topology(mail) => topology.on_mail(cx, mail),
            Body::Queues(QueuesMail::CreateTemporary(new)) if self.links.is_contested(cx, &new) => {
                queues
                    .lifecycle()
                    .create_contested_temporary(cx, topology, new)
            }
            Body::Queues(mail) => queues.on_mail(cx, topology, mail),
            Body::Transactions(mail) => self.transactions.on_mail(cx, queues, mail),
            Body::Lanes(mail) => {
                if let LanesMail::Draining(is_draining) = mail {
                    self.admin.replays.drain.set_draining(cx, is_draining);
                }
                let has_new_settings = matches!(mail, LanesMail::Configure(_));
                self.lanes.on_mail(
                    &mut Host {
                        cx,
                        topology,
                        queues,
                    },
                    mail,
                );
                if has_new_settings {
                    self.cluster.on_configured(cx);
                }
            }

            Body::Peers(mail) => self.peers.on_mail(cx, mail),
            Body::Cluster(mail) => self.cluster.on_mail(cx, &self.peers, *mail),
            Body::Service(service, event) => self.serve(connections, service, *event),

            Body::Links(mail) => self.broker().on_mail(mail, |broker, id, event| {
                connections.notify(broker, id, event)
            }),
            Body::Connections(_) => unreachable!("it comes from another shard, to `Shard::handle`"),
            Body::Admin(mail) => self.executor().on_mail(mail),
            Body::Frontend(mail) => {
                self.names
                    .on_mail(&mut self.cx.outbox, self.cx.now.mono_ms(), mail)
            }
        }
    }

    /// Gives an event of the cluster to the component that implements `service`.
    fn serve(&mut self, connections: &mut Connections, service: Service, event: ServiceEvent) {
        if let (Service::Users, ServiceEvent::ReadLeaseChanged) = (service, &event)
            && !self.cx.access.is_open()
        {
            self.lanes.review();
            self.broker()
                .follow_pause(|broker, id, event| connections.notify(broker, id, event));
        }

        match service {
            Service::Definitions => self.reconciler().on_event(event),
            Service::Users | Service::Lifecycle => self.peers.serve(&mut self.cx, service, event),
            Service::Transactions => ClusterXa::of(&mut self.broker()).on_event(event),
            Service::ClientIds => self.links.serve_client_ids(&mut self.cx, event),

            Service::Homes => {
                let Owners {
                    cx,
                    topology,
                    queues,
                    ..
                } = self;
                self.lanes.on_service(
                    &mut Host {
                        cx,
                        topology,
                        queues,
                    },
                    event,
                );
            }

            Service::Browsing => Browsing(&mut self.broker()).on_event(event),
            Service::Temporary => TemporaryService(&mut self.broker())
                .on_event(event, |broker, id, event| {
                    connections.notify(broker, id, event)
                }),
            Service::Requests | Service::Advisories | Service::Declarations => connections
                .agent
                .on_service_event(&mut self.broker(), service, event),
            Service::Replay => self.executor().on_replay_event(event),
            Service::Management => self.admin.management.on_event(&mut self.cx, event),
        }
    }

    /// Sets the time. If the node's lease has run out, the services learn that before any input.
    #[inline]
    pub(super) fn set_time(&mut self, connections: &mut Connections, now: Now) {
        self.cx.now = now;
        if self.cx.check_read_lease() {
            self.deliver_events(connections);
        }
    }

    /// Delivers local events until none is left.
    pub(super) fn deliver_events(&mut self, connections: &mut Connections) {
        while self.cx.outbox.has_events() {
            self.transactions.run(&mut self.cx, &mut self.queues);
            if let Some(event) = self.cx.outbox.next_event() {
                self.deliver(connections, event);
            }
        }
    }

    /// Delivers local events and the answers for connections until none is left.
    pub(super) fn deliver_all(&mut self, connections: &mut Connections) {
        self.deliver_events(connections);
        while self.cx.outbox.has_answers() {
            let mut answers = self.cx.outbox.take_answers();
            let mut broker = self.broker();
            for (link, answer) in answers.drain(..) {
                // A message for several queues gets an answer from each. `PendingAnswers` combines
                // those into one answer for the producer.
                if broker.pending_answers().concerns(link, &answer) {
                    for answer in broker.pending_answers().combine(link, answer) {
                        deliver_answer(&mut broker, connections, link, answer);
                    }
                } else {
                    deliver_answer(&mut broker, connections, link, answer);
                }
            }
            self.cx.outbox.recycle_answers(answers);

            while let Some(answer) = self.cx.outbox.next_txn_answer() {
                match answer.control().connection {
                    CALLING_NODES => ClusterXa::of(&mut self.broker()).answer_caller(&answer),
                    OTHER_NODES => self.broker().branches().answer_forwarded(&answer),
                    _ => self
                        .broker()
                        .deliver_txn_answer(answer, |broker, id, event| {
                            connections.notify(broker, id, event)
                        }),
                }
            }

            self.deliver_events(connections);
        }
    }

    /// Returns whether another turn is needed at once.
    pub(super) fn has_work(&self) -> bool {
        let Context {
            outbox, storage, ..
        } = &self.cx;
        (self.queues.has_ready() && !self.cx.is_unsure_of_claims())
            || self.queues.has_unsent()
            || outbox.has_events()
            || outbox.has_answers()
            || self.queues.remote_homes().has_replies()
            || storage.has_unsubmitted()
            || self.admin.can_resume(&self.queues)
    }

    pub(super) fn take_effects(&mut self, out: &mut Vec<Effect>) {
        self.transactions.flush_remote_work(&mut self.cx);
        self.topology.share_changes(&mut self.cx);
        self.cx.outbox.take_effects(out);
    }
}

/// Gives a queue's answer to the owner of a link: a client's connection, or one of the broker's
/// internal clients.
#[inline(always)]
fn deliver_answer(
    broker: &mut Broker<'_>,
    connections: &mut Connections,
    link: LinkRef,
    answer: Answer,
) {
    if let Some(frontend) = connections.by_link(link) {
        frontend.on_event(broker, Event::Link(link, answer));
    } else if link.connection == CURSORS {
        Browsing(broker).on_queue_answer(link, answer);
    } else if link.connection == AGENT {
        connections.agent.on_link_answer(broker, link, answer);
    } else {
        connections
            .store_outbox
            .on_event(broker, Event::Link(link, answer));
    }
}
