//! What the services of a cluster build on: its members, calls and circuits between them, and
//! the log of the catalog.
//!
//! Every shard runs the timers of its own services. All other state is on the registry, shard 0.

mod calls;
mod circuits;
mod driver;
mod duplicate_names;
mod legacy;
mod membership;
mod progress;
mod quorum_queues;

use calls::Calls;
use circuits::{Circuits, Hop};
use driver::LogDriver;
use legacy::Legacy;
use membership::Membership;
use packhorse_catalog::log::{LogEvent, LogRequest};
use packhorse_catalog::{Mode, RequestId};
use packhorse_engine::command::{Alarm, CatalogReport, NetworkReply, Reply};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{
    Body, ClusterMail, Due, PeersMail, REGISTRY, Service, ServiceEvent, SessionRef,
};
use packhorse_engine::topology::Topology;
use packhorse_lane::wire::{ClusterFrame, Control, Frame};
use packhorse_model::{SortedMap, SortedSet};
use packhorse_network::peers::Peers;
use progress::PeerProgress;

/// This node's view of its cluster, and its traffic with the other nodes apart from messages.
#[derive(Debug, Default)]
pub(crate) struct Cluster {
    membership: Membership,
    calls: Calls,
    circuits: Circuits,
    driver: LogDriver,
    progress: PeerProgress,
    pub(crate) legacy: Legacy,
    /// The last command that was offered to `legacy`.
    last_offered: RequestId,
    /// When each timer expires, in monotonic milliseconds, by its service and token.
    timers: SortedMap<(Service, u64), u64>,
    /// The same timers, ordered by their expiry.
    deadlines: SortedSet<(u64, Service, u64)>,
    /// The text of each alarm that a service has raised, by its code.
    alarms: SortedMap<&'static str, String>,
    /// The services have been sent [`ServiceEvent::Started`].
    has_started: bool,
    /// When [`Cluster::tick`] is due, in monotonic milliseconds.
    due_ms: Option<u64>,
}

impl Cluster {
    /// Changes the catalog's mode if new settings have added or dropped the cluster.
    pub(crate) fn on_configured(&mut self, cx: &mut Context) {
        let was_single = cx.mode() == Mode::Single;
        if cx.network.cluster.is_none() != was_single {
            self.reset_mode(cx);
        }
    }

    /// Chooses the mode in which the catalog starts.
    pub(crate) fn reset_mode(&mut self, cx: &mut Context) {
        let mode = if cx.network.cluster.is_some() {
            Mode::Log
        } else {
            Mode::Single
        };
        cx.start_in(mode);

        if cx.shard() == REGISTRY && mode == Mode::Log && self.legacy.is_upgrading() {
            cx.set_mode(Mode::Upgrading);
        }
    }

    pub(crate) fn take_log_requests(&mut self, cx: &mut Context) -> Vec<LogRequest> {
        self.driver.take_requests(cx)
    }

    pub(crate) fn on_mail(&mut self, cx: &mut Context, peers: &Peers, mail: ClusterMail) {
        // Any mail can create work for `update`, except what only passes between two logs, or
        // between a service and another node.
        let is_passing = matches!(
            mail,
            ClusterMail::Log(LogEvent::Send { .. })
                | ClusterMail::Respond(..)
                | ClusterMail::Frame(
                    _,
                    ClusterFrame::Log(_) | ClusterFrame::Call(_) | ClusterFrame::Response(_)
                )
        );
        if !is_passing {
            self.due_ms = Some(0);
        }

        match mail {
            // Only the registry knows the nodes. Other shards report an empty list when they stop.
            ClusterMail::Known(_) if cx.shard() != REGISTRY => {}
            ClusterMail::Known(known) => {
                self.membership.known = known;
                if cx.network.cluster.is_some() && !self.has_started {
                    self.has_started = true;
                    cx.tell_services(|| ServiceEvent::Started);
                }
            }
            ClusterMail::Up(session, peer) => {
                self.membership.insert(cx, session, peer);
                self.progress.insert(session, peer.node);
                self.legacy.insert(cx, session, peer.node);
                self.update_members(cx);
            }
            ClusterMail::Down(session) => {
                self.membership.remove(cx, session);
                self.progress.remove(session);
                self.legacy.remove(session);
                self.update_members(cx);
            }
            ClusterMail::Circuit(session, event) => self.circuits.on_event(cx, session, event),
            ClusterMail::Frame(from, frame) => self.on_frame(cx, from, frame),
            ClusterMail::Stored(node, definitions) => self.legacy.on_stored(node, definitions),
            ClusterMail::Call(call) => {
                self.calls
                    .begin(cx, call, self.membership.known.is_connecting)
            }
            ClusterMail::Respond(caller, payload) => self.calls.respond(cx, caller, payload),
            ClusterMail::Report(id) => {
                let report = self.catalog_report(cx, peers);
                cx.outbox
                    .reply(id, Reply::Network(NetworkReply::Catalog(Box::new(report))));
            }
            ClusterMail::Resolve { id, from, name } => {
                match self.legacy.resolve(cx, &from, name.as_deref()) {
                    Ok(()) => cx.when_defined(Due::mail(REGISTRY, ClusterMail::Report(id).into())),
                    Err(refusal) => cx.outbox.reply(id, Reply::Refused(refusal)),
                }
            }
            ClusterMail::WhenReplicated(due) if cx.shard() != REGISTRY => cx.when_replicated(due),
            ClusterMail::WhenReplicated(due) => self.legacy.await_replication(cx, due),
            ClusterMail::Log(event) => self.driver.on_event(cx, peers, &self.progress, event),
            ClusterMail::Suspended => cx.withdraw_requests(),
            ClusterMail::Serving(is_serving) => cx.set_serving(is_serving),
            ClusterMail::Wake => {}
            ClusterMail::WantClaims(node) => cx.log.want_claims_of(node),
            ClusterMail::Decided(id, decision) => cx.on_decided(id, decision),
            ClusterMail::InForce { mark, next } => driver::pass_mark(cx, mark, next),
            ClusterMail::ReadLease(mode, deadlines) => cx.set_read_lease(mode, deadlines),
            ClusterMail::RoutingHold(hold) => cx.set_routing_hold(hold),
            ClusterMail::SendRefused => {
                cx.storage.note_refusal(cx.now);
            }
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

            ClusterFrame::Log(bytes) => {
                if let Some(from) = self.progress.node(from) {
                    cx.log.send(LogRequest::Received { from, bytes });
                }
            }
            ClusterFrame::Lease(frame) => {
                if let Some(from) = self.progress.node(from) {
                    let now_ms = cx.now.mono_ms();
                    cx.log.on_lease_frame(&cx.catalog, from, frame, now_ms);
                }
            }
            ClusterFrame::Progress(progress) => self.progress.on_progress(from, progress),

            frame => self.legacy.on_frame(cx, from, frame),
        }
    }

    fn catalog_report(&self, cx: &Context, peers: &Peers) -> CatalogReport {
        let (definitions, digest) = cx.catalog.digest();

        let mut conflicts = self.legacy.conflicts(cx);
        conflicts.extend(peers.conflicts(cx));
        CatalogReport {
            definitions,
            digest,
            sent_total: self.driver.sent_total,
            received_total: self.driver.received_total,
            conflicts,
            log: cx.log_report(),
        }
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
    pub(crate) fn tick(&mut self, cx: &mut Context, peers: &Peers) {
        if self
            .next_deadline(cx)
            .is_some_and(|due_us| due_us <= cx.now.mono_us)
        {
            self.update(cx);
            driver::send_lease_frames(cx, peers, &self.progress);
        }
    }

    /// Does all work that is due, and computes when to run again.
    fn update(&mut self, cx: &mut Context) {
        cx.catalog.clear_changed();
        let catalog_ms = if self.has_started {
            self.update_catalog(cx)
        } else {
            None
        };
        self.fire_timers(cx);

        let is_connecting = self.membership.known.is_connecting;
        let call_ms = self.calls.update(cx, is_connecting);
        let circuit_ms = self.circuits.update(cx, &self.membership);
        let timer_ms = self.deadlines.first().map(|(at_ms, ..)| *at_ms);
        self.due_ms = [catalog_ms, call_ms, circuit_ms, timer_ms]
            .into_iter()
            .flatten()
            .min();
    }

    /// Advances the catalog, and returns when that is due again.
    fn update_catalog(&mut self, cx: &mut Context) -> Option<u64> {
        // A service that needs time to apply a change calls `Catalog::hold` when it gets the event.
        // While events are queued, the catalog may thus only seem to be in force, so acknowledge
        // nothing yet and look again in the next turn.
        let is_in_force = cx.catalog.is_in_force() && !cx.outbox.has_events();
        let awaits_events = cx.catalog.is_in_force() && !is_in_force;
        let recheck_ms = awaits_events.then_some(0);

        if is_in_force {
            self.driver.on_services_done(cx);
            if cx.catalog.set_was_in_force() {
                cx.outbox.post(Body::Peers(PeersMail::InForce));
            }
        }

        self.update_legacy(cx, is_in_force);
        let log_ms = self.driver.update(cx, &self.progress);
        let progress_ms = self.progress.update(cx);
        self.update_members(cx);
        [recheck_ms, log_ms, progress_ms, self.legacy.next_deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// While the cluster is upgrading, lets the old catalog carry out the commands that it can.
    fn update_legacy(&mut self, cx: &mut Context, is_in_force: bool) {
        while cx.mode() == Mode::Upgrading
            && let Some((id, command)) = cx.log.next_command(self.last_offered)
        {
            self.last_offered = id;
            if self.legacy.execute(cx, &command) {
                cx.log.accept(&cx.catalog, id);
            }
        }

        if cx.mode() == Mode::Upgrading && is_in_force && self.has_old_definitions(cx) {
            cx.log.set_caught_up();
        }

        let must_found = self.legacy.update(cx, is_in_force);
        if must_found {
            cx.found_log(packhorse_catalog::Command::new());
        }
    }

    /// Returns whether an upgrading node has got the old catalog from another node or the database,
    /// or has no other source for it.
    fn has_old_definitions(&self, cx: &Context) -> bool {
        let is_alone = cx.catalog.state().members().count() <= 1;
        let mut paths = cx.members.others.values().filter_map(|member| member.path);
        is_alone
            || cx.network.shares_database
            || paths.any(|path| !self.legacy.is_synchronizing(path.session))
    }

    /// Recomputes the members, and ends the circuits and calls whose path is gone.
    fn update_members(&mut self, cx: &mut Context) {
        self.circuits.remove_broken(cx, &self.membership);

        let has_changed = self.membership.publish(cx, &self.progress, &self.legacy);
        if has_changed {
            self.calls.fail_broken(cx);
        }
    }

    pub(crate) fn alarms(&self, cx: &Context, topology: &Topology) -> impl Iterator<Item = Alarm> {
        let raised = self.alarms.iter().map(|(code, text)| Alarm {
            code,
            text: text.clone(),
        });
        raised
            .chain(driver::alarm(cx))
            .chain(duplicate_names::alarm(cx))
            .chain(quorum_queues::alarm(cx, topology))
    }

    pub(crate) fn table_sizes(&self, cx: &Context) -> [(&'static str, usize); 3] {
        // Without a majority, registrations rightly outlive the connections that caused them.
        let is_blocked = cx.mode() != Mode::Single && !cx.log.status().has_majority;
        let requests = if is_blocked {
            0
        } else {
            cx.log.pending_requests()
        };
        [
            ("calls to other nodes", self.calls.len()),
            ("circuits", self.circuits.len()),
            ("requests to the log", requests),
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
