//! What the services of a cluster build on: its members, calls and circuits between them, and replication of the catalog.
//!
//! Everything but the timers is on the registry.

mod calls;
mod circuits;
mod membership;
mod replication;

use crate::definitions::list_conflicts;
use calls::Calls;
use circuits::{Circuits, Hop};
use membership::Membership;
use packhorse_catalog::Kind;
use packhorse_engine::command::{Alarm, CatalogReport, NetworkReply, Reply};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Body, ClusterMail, PeersMail, REGISTRY, Service, ServiceEvent, SessionRef,
};
use packhorse_lane::wire::{ClusterFrame, Control, Definition, Frame};
use packhorse_model::{BrokerId, SortedMap, SortedSet};
use packhorse_store::Meta;
use replication::Replication;

/// Limit on the definitions that are put in force per turn.
const DEFINITIONS_PER_TURN: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Cluster {
    membership: Membership,
    calls: Calls,
    circuits: Circuits,
    replication: Replication,
    timers: SortedMap<(Service, u64), u64>,
    deadlines: SortedSet<(u64, Service, u64)>,
    alarms: SortedMap<&'static str, String>,
    /// Records from the database. They must follow the import of what this node had before.
    unmerged: Vec<(BrokerId, Vec<Definition>)>,
    has_started: bool,
    /// When [`Cluster::tick`] is due, in monotonic milliseconds.
    due_ms: Option<u64>,
}

impl Cluster {
    pub(crate) fn recover_cursor(&mut self, meta: &Meta) {
        self.replication.recover_cursor(meta);
    }

    pub(crate) fn on_mail(&mut self, cx: &mut Context, mail: ClusterMail) {
        self.due_ms = Some(0);
        match mail {
            // The other shards know no nodes, but report that when they stop.
            ClusterMail::Known(_) if cx.shard() != REGISTRY => {}
            ClusterMail::Known(known) => {
                self.membership.known = known;
                if cx.network.cluster.is_some() && !std::mem::replace(&mut self.has_started, true) {
                    Service::ALL
                        .iter()
                        .for_each(|service| cx.outbox.post(service.event(ServiceEvent::Started)));
                }
            }
            ClusterMail::Up(session, node) => {
                self.membership.insert(cx, session, node);
                self.replication.insert(cx, session, node);
                self.update_members(cx);
            }
            ClusterMail::Down(session) => {
                self.membership.remove(cx, session);
                self.replication.remove(session);
                self.update_members(cx);
            }
            ClusterMail::Frame(from, ClusterFrame::Neighbors(nodes)) => {
                self.membership.set_neighbors(from, nodes);
                self.update_members(cx);
            }
            ClusterMail::Frame(from, ClusterFrame::Call(call)) => {
                calls::on_call(cx, Some(from), call)
            }
            ClusterMail::Frame(_, ClusterFrame::Response(response)) => {
                self.calls.on_response(cx, response)
            }
            ClusterMail::Frame(
                from,
                ClusterFrame::Forward {
                    connection,
                    circuit,
                    segment,
                },
            ) => {
                // Without that session, the sender learns from the list of neighbors that its circuit has ended.
                if let Some(to) = self.membership.session(connection) {
                    send(
                        cx,
                        to,
                        ClusterFrame::Forwarded {
                            connection: from.connection.0,
                            circuit,
                            segment,
                        },
                    );
                }
            }
            ClusterMail::Frame(
                session,
                ClusterFrame::Forwarded {
                    connection,
                    circuit,
                    segment,
                },
            ) => self.circuits.on_segment(
                cx,
                &self.membership,
                Hop {
                    session,
                    connection,
                },
                circuit,
                segment,
            ),
            ClusterMail::Circuit(session, event) => self.circuits.on_event(cx, session, event),
            ClusterMail::Frame(from, frame) => self.replication.on_frame(cx, from, frame),
            ClusterMail::Stored(node, definitions) => self.unmerged.push((node, definitions)),
            ClusterMail::Call(call) => {
                self.calls
                    .begin(cx, call, self.membership.known.is_connecting)
            }
            ClusterMail::Respond(caller, payload) => self.calls.respond(cx, caller, payload),
            ClusterMail::Report(id) => {
                let ((definitions, digest), (sent_total, received_total)) =
                    (cx.catalog.digest(), self.replication.totals());
                let mut report = CatalogReport::default();
                report.definitions = definitions;
                report.digest = digest;
                report.sent_total = sent_total;
                report.received_total = received_total;
                report.conflicts = list_conflicts(cx);
                cx.outbox
                    .reply(id, Reply::Network(NetworkReply::Catalog(Box::new(report))));
            }
            ClusterMail::WhenReplicated(due) if cx.shard() != REGISTRY => cx.when_replicated(due),
            ClusterMail::WhenReplicated(due) => self.replication.wait(cx, due),
            ClusterMail::Alarm(code, Some(text)) => drop(self.alarms.insert(code, text)),
            ClusterMail::Alarm(code, None) => drop(self.alarms.remove(&code)),
            ClusterMail::Members(members) => membership::install(cx, members),
            ClusterMail::Timer(service, token, at_ms) => {
                if let Some(old_ms) = self.timers.remove(&(service, token)) {
                    self.deadlines.remove(&(old_ms, service, token));
                }
                self.timers
                    .extend(at_ms.map(|at_ms| ((service, token), at_ms)));
                self.deadlines
                    .extend(at_ms.map(|at_ms| (at_ms, service, token)));
            }
        }
    }

    /// Returns when [`Cluster::tick`] is due, in monotonic microseconds.
    pub(crate) fn next_deadline(&self, cx: &Context) -> Option<u64> {
        if cx.catalog.has_changed() {
            Some(0)
        } else {
            self.due_ms.map(|ms| ms.saturating_mul(1000))
        }
    }

    #[inline]
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        if self
            .next_deadline(cx)
            .is_some_and(|due_us| due_us <= cx.now.mono_us)
        {
            self.update(cx);
        }
    }

    fn update(&mut self, cx: &mut Context) {
        if self.has_started {
            for (node, definitions) in self.unmerged.drain(..) {
                // A broker that joins later gets these records from the node that accepts it.
                if !cx.catalog.is_apart() {
                    replication::merge(cx, node, definitions);
                }
            }
        }
        cx.catalog.clear_changed();
        while let Some(&(_, service, token)) = self
            .deadlines
            .first()
            .filter(|(at_ms, ..)| *at_ms <= cx.now.mono_ms())
        {
            self.deadlines.pop_first();
            self.timers.remove(&(service, token));
            cx.outbox.post(service.event(ServiceEvent::Timer(token)));
        }
        let is_connecting = self.membership.known.is_connecting;
        // Services place their holds when they get the events, so nothing is acknowledged while any are queued.
        let is_in_force = cx.catalog.is_in_force() && !cx.outbox.has_events();
        let again = (cx.catalog.is_in_force() && !is_in_force).then_some(0);
        let waiter_ms =
            self.replication
                .update(cx, is_in_force || !self.has_started, is_connecting);
        if self.has_started {
            if is_in_force && cx.catalog.set_was_in_force() {
                cx.outbox.post(Body::Peers(PeersMail::InForce));
            }
            membership::define_own_node(cx);
            self.update_members(cx);
            for _ in 0..DEFINITIONS_PER_TURN {
                let Some((kind, name)) = cx.catalog.pop_unapplied() else {
                    break;
                };
                // A definition of a later version is only stored and passed on.
                if let Some(kind) = Kind::from_number(kind) {
                    cx.outbox
                        .post(Service::of(kind).event(ServiceEvent::Defined(kind, name)));
                }
            }
        }
        let call_ms = self.calls.update(cx, is_connecting);
        let circuit_ms = self.circuits.update(cx, &self.membership);
        let timer_ms = self.deadlines.first().map(|(at_ms, ..)| *at_ms);
        self.due_ms = [again, waiter_ms, call_ms, circuit_ms, timer_ms]
            .into_iter()
            .flatten()
            .min();
    }

    fn update_members(&mut self, cx: &mut Context) {
        self.circuits.remove_broken(cx, &self.membership);
        if self
            .membership
            .publish(cx, &|session| self.replication.is_synchronizing(session))
        {
            self.calls.fail_broken(cx);
        }
    }

    pub(crate) fn alarms(&self) -> impl Iterator<Item = Alarm> {
        self.alarms.iter().map(|(code, text)| Alarm {
            code,
            text: text.clone(),
        })
    }

    pub(crate) fn table_sizes(&self) -> [(&'static str, usize); 3] {
        [
            ("calls to other nodes", self.calls.len()),
            ("circuits", self.circuits.len()),
            ("replication waiters", self.replication.waiters()),
        ]
    }
}

/// Addresses a frame to the connection of a session.
fn framed(session: SessionRef, frame: ClusterFrame) -> Body {
    session.frame(&Frame::Control(Control::Cluster(Box::new(frame))))
}

fn send(cx: &mut Context, session: SessionRef, frame: ClusterFrame) {
    cx.outbox.send(session.shard, framed(session, frame));
}
