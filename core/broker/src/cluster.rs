//! What the services of a cluster build on: its members, calls and circuits between them, and
//! replication of the catalog.
//!
//! Every shard runs the timers of its own services. All other state is on the registry, shard 0.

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

/// Maximum changed definitions that are passed to their services per turn, so that a large catalog
/// does not delay other work.
const DEFINITIONS_PER_TURN: usize = 256;

/// This node's view of its cluster, and its traffic with the other nodes apart from messages.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    membership: Membership,
    calls: Calls,
    circuits: Circuits,
    replication: Replication,
    /// When each timer expires, in monotonic milliseconds, by its service and token.
    timers: SortedMap<(Service, u64), u64>,
    /// The same timers, ordered by their expiry.
    deadlines: SortedSet<(u64, Service, u64)>,
    /// The text of each alarm that a service has raised, by its code.
    alarms: SortedMap<&'static str, String>,
    /// Other nodes' records that were read from the shared database. They are merged only after the
    /// services have started and imported this node's own definitions.
    unmerged: Vec<(BrokerId, Vec<Definition>)>,
    /// The services have been sent [`ServiceEvent::Started`].
    has_started: bool,
    /// When [`Cluster::tick`] is due, in monotonic milliseconds.
    due_ms: Option<u64>,
}

impl Cluster {
    pub(crate) fn recover_cursor(&mut self, meta: &Meta) {
        self.replication.recover_cursor(meta);
    }

    pub(crate) fn on_mail(&mut self, cx: &mut Context, mail: ClusterMail) {
        // Any mail can create work for `update`.
        self.due_ms = Some(0);

        match mail {
            // Only the registry knows the nodes. Other shards report an empty list when they stop.
            ClusterMail::Known(_) if cx.shard() != REGISTRY => {}
            ClusterMail::Known(known) => {
                self.membership.known = known;
                if cx.network.cluster.is_some() && !self.has_started {
                    self.has_started = true;
                    for service in Service::ALL {
                        cx.outbox.post(service.event(ServiceEvent::Started));
                    }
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
            ClusterMail::Circuit(session, event) => self.circuits.on_event(cx, session, event),
            ClusterMail::Frame(from, frame) => self.on_frame(cx, from, frame),
            ClusterMail::Stored(node, definitions) => self.unmerged.push((node, definitions)),
            ClusterMail::Call(call) => {
                self.calls
                    .begin(cx, call, self.membership.known.is_connecting)
            }
            ClusterMail::Respond(caller, payload) => self.calls.respond(cx, caller, payload),
            ClusterMail::Report(id) => {
                let report = self.catalog_report(cx);
                cx.outbox
                    .reply(id, Reply::Network(NetworkReply::Catalog(Box::new(report))));
            }
            ClusterMail::WhenReplicated(due) if cx.shard() != REGISTRY => cx.when_replicated(due),
            ClusterMail::WhenReplicated(due) => self.replication.wait(cx, due),
            ClusterMail::Alarm(code, Some(text)) => {
                self.alarms.insert(code, text);
            }
            ClusterMail::Alarm(code, None) => {
                self.alarms.remove(&code);
            }
            ClusterMail::Members(members) => membership::install(cx, members),
            ClusterMail::Timer(service, token, at_ms) => self.set_timer(service, token, at_ms),
        }
    }

    fn on_frame(&mut self, cx: &mut Context, from: SessionRef, frame: ClusterFrame) {
        match frame {
            ClusterFrame::Neighbors(nodes) => {
                self.membership.set_neighbors(from, nodes);
                self.update_members(cx);
            }

            ClusterFrame::Call(call) => calls::on_call(cx, Some(from), call),
            ClusterFrame::Response(response) => self.calls.on_response(cx, response),

            ClusterFrame::Forward {
                connection,
                circuit,
                segment,
            } => {
                // This node is the circuit's relay. If its session to the far end is gone, it drops
                // the segment. The sender learns of that from this node's list of neighbors.
                if let Some(to) = self.membership.session(connection) {
                    let forwarded = ClusterFrame::Forwarded {
                        connection: from.connection.0,
                        circuit,
                        segment,
                    };
                    send(cx, to, forwarded);
                }
            }

            ClusterFrame::Forwarded {
                connection,
                circuit,
                segment,
            } => {
                let hop = Hop {
                    session: from,
                    connection,
                };
                self.circuits
                    .on_segment(cx, &self.membership, hop, circuit, segment);
            }

            frame => self.replication.on_frame(cx, from, frame),
        }
    }

    fn catalog_report(&self, cx: &Context) -> CatalogReport {
        let (definitions, digest) = cx.catalog.digest();
        let (sent_total, received_total) = self.replication.totals();

        let mut report = CatalogReport::default();
        report.definitions = definitions;
        report.digest = digest;
        report.sent_total = sent_total;
        report.received_total = received_total;
        report.conflicts = list_conflicts(cx);
        report
    }

    /// Replaces a service's timer, or cancels it if `at_ms` is `None`.
    fn set_timer(&mut self, service: Service, token: u64, at_ms: Option<u64>) {
        if let Some(old_ms) = self.timers.remove(&(service, token)) {
            self.deadlines.remove(&(old_ms, service, token));
        }

        if let Some(at_ms) = at_ms {
            self.timers.insert((service, token), at_ms);
            self.deadlines.insert((at_ms, service, token));
        }
    }

    fn fire_timers(&mut self, cx: &mut Context) {
        while let Some(&(at_ms, service, token)) = self.deadlines.first()
            && at_ms <= cx.now.mono_ms()
        {
            self.deadlines.pop_first();
            self.timers.remove(&(service, token));
            cx.outbox.post(service.event(ServiceEvent::Timer(token)));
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

    /// Does all work that is due, and computes when to run again.
    fn update(&mut self, cx: &mut Context) {
        if self.has_started {
            self.merge_stored(cx);
        }
        cx.catalog.clear_changed();
        self.fire_timers(cx);

        // A service that needs time to apply a change calls `Catalog::hold` when it gets the event.
        // While events are queued, the catalog may thus only seem to be in force, so acknowledge
        // nothing yet and look again in the next turn.
        let is_in_force = cx.catalog.is_in_force() && !cx.outbox.has_events();
        let awaits_events = cx.catalog.is_in_force() && !is_in_force;
        let recheck_ms = awaits_events.then_some(0);

        let is_connecting = self.membership.known.is_connecting;
        let waiter_ms =
            self.replication
                .update(cx, is_in_force || !self.has_started, is_connecting);

        if self.has_started {
            if is_in_force && cx.catalog.set_was_in_force() {
                cx.outbox.post(Body::Peers(PeersMail::InForce));
            }
            membership::define_own_node(cx);
            self.update_members(cx);
            notify_services(cx);
        }

        let call_ms = self.calls.update(cx, is_connecting);
        let circuit_ms = self.circuits.update(cx, &self.membership);
        let timer_ms = self.deadlines.first().map(|(at_ms, ..)| *at_ms);
        self.due_ms = [recheck_ms, waiter_ms, call_ms, circuit_ms, timer_ms]
            .into_iter()
            .flatten()
            .min();
    }

    /// Merges the other nodes' records from the shared database into the catalog.
    fn merge_stored(&mut self, cx: &mut Context) {
        for (node, definitions) in self.unmerged.drain(..) {
            // A broker that has yet to be admitted to the cluster drops these records. It gets
            // them later from the node that admits it.
            if !cx.catalog.is_apart() {
                replication::merge(cx, node, definitions);
            }
        }
    }

    /// Recomputes the members, and ends the circuits and calls whose path is gone.
    fn update_members(&mut self, cx: &mut Context) {
        self.circuits.remove_broken(cx, &self.membership);

        let is_synchronizing = |session| self.replication.is_synchronizing(session);
        let has_changed = self.membership.publish(cx, &is_synchronizing);
        if has_changed {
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

/// Tells the services about the next changed definitions, which they must apply.
fn notify_services(cx: &mut Context) {
    for _ in 0..DEFINITIONS_PER_TURN {
        let Some((kind, name)) = cx.catalog.pop_unapplied() else {
            break;
        };

        // An unknown kind is from a later release. This node only stores and replicates it.
        if let Some(kind) = Kind::from_number(kind) {
            cx.outbox
                .post(Service::of(kind).event(ServiceEvent::Defined(kind, name)));
        }
    }
}

/// Addresses a frame to the connection of a session.
fn framed(session: SessionRef, frame: ClusterFrame) -> Body {
    session.frame(&Frame::Control(Control::Cluster(Box::new(frame))))
}

fn send(cx: &mut Context, session: SessionRef, frame: ClusterFrame) {
    cx.outbox.send(session.shard, framed(session, frame));
}
