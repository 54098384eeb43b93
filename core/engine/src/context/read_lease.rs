//! Whether this node may rely on its catalog. Every shard has the deadlines and compares them with
//! the time of its turn, so the answer is right even after the process was paused.

use super::Context;
use crate::mail::{CloseReason, ClusterMail, Due, REGISTRY, RoutingHold, Service, ServiceEvent};
use packhorse_access::Principal;
use packhorse_catalog::{Lease, Mode, REQUEST_TIMEOUT_MS, ReadLease};
use packhorse_model::BrokerId;

/// A shard that notices the end of the node's read lease this late has been paused.
const PAUSE_MS: u64 = 500;
/// The time after a pause for finding out whether the node still has its claims. It is the same that
/// a running node has between the end of its read lease and that of its claims.
const RECOVERY_MS: u64 = Lease::CLAIMS_MS - Lease::CURRENT_MS;
/// The time for closing the connections whose claims are lost.
const CLOSING_MS: u64 = 500;
/// How much longer requests and the holders of claims wait for an election that outlasts the leases.
const SLOW_ELECTION_MS: u64 = 15_000;
/// How long an outage counts as lasting after its cause is gone. The broker learns only then of the
/// clients that have given up meanwhile.
const OUTAGE_TAIL_MS: u64 = 2_000;

/// The time from a pause or a slow renewal until the node is current again. Its claims may have run out, but they end
/// only if another node has needed them. So their holders stay connected, and are not served yet.
#[derive(Clone, Copy, Debug)]
struct CatchUp {
    ends_ms: u64,
    /// As it was before the pause.
    lease_end_revision: u64,
    /// The claims have run out or ended.
    has_lapsed: bool,
}

/// A shard's copy of the node's read lease, and what its services have been told of it.
#[derive(Debug)]
pub struct ShardReadLease {
    mode: Mode,
    deadlines: ReadLease,
    was_current: bool,
    held_claims: bool,
    recovery: Option<CatchUp>,
    /// A shutdown has closed all clients, so nothing waits for a recovery.
    has_closed_clients: bool,
    /// The shell turns all clients away.
    is_suspended: bool,
    /// When the latest suspension, pause or lack of disk space counts as over, in monotonic
    /// milliseconds.
    outage_ends_ms: u64,
    /// The highest [`ReadLease::slowness_ms`] since the node was last current.
    peak_slowness_ms: u64,
    /// While the node is not current: when requests stop waiting for it to be.
    timeout_ms: Option<u64>,
    waiters: Vec<Due>,
    /// Applies even while the node is current.
    routing_hold: Option<RoutingHold>,
    route_waiters: Vec<Due>,
    /// When [`Context::check_read_lease`] has work, in monotonic microseconds.
    due_us: u64,
}

impl ShardReadLease {
    /// Returns the read lease at a start in this mode.
    pub fn new(mode: Mode) -> ShardReadLease {
        let is_current = mode != Mode::Log;
        ShardReadLease {
            mode,
            deadlines: if is_current {
                ReadLease::UNLIMITED
            } else {
                ReadLease::default()
            },
            was_current: is_current,
            held_claims: is_current,
            recovery: None,
            has_closed_clients: false,
            is_suspended: false,
            outage_ends_ms: 0,
            peak_slowness_ms: 0,
            timeout_ms: None,
            waiters: Vec::new(),
            routing_hold: None,
            route_waiters: Vec::new(),
            due_us: if is_current { u64::MAX } else { 0 },
        }
    }

    /// Returns when the node stops or has stopped being current, in monotonic milliseconds.
    pub fn current_until_ms(&self) -> u64 {
        self.deadlines.current_until_ms
    }

    /// Returns the number of requests that wait for the node to be current.
    pub fn waiting_requests(&self) -> usize {
        self.waiters.len()
    }

    fn may_await(&self, now_ms: u64) -> bool {
        self.deadlines.current_until_ms <= now_ms
            && self.timeout_ms.is_none_or(|at_ms| now_ms < at_ms)
    }

    /// Takes new deadlines. If the node is slower than before, waiting requests and a recovery get
    /// the longer time too.
    fn replace_deadlines(&mut self, deadlines: ReadLease, now_ms: u64) {
        let added_ms = deadlines.slowness_ms.saturating_sub(self.peak_slowness_ms);
        self.peak_slowness_ms += added_ms;

        if self.may_await(now_ms)
            && let Some(timeout_ms) = &mut self.timeout_ms
        {
            *timeout_ms += added_ms;
        }
        if let Some(recovery) = &mut self.recovery {
            recovery.ends_ms += added_ms;
        }

        self.deadlines = deadlines;
        if now_ms < deadlines.current_until_ms {
            self.peak_slowness_ms = deadlines.slowness_ms;
        }
    }

    /// Begins a recovery if the read lease has run out while the shard did not run, or if the
    /// claims have run out only because disks are slow.
    fn begin_recovery_if_due(&mut self, now_ms: u64, time_scale: u64) {
        let deadlines = &self.deadlines;
        let late_ms = now_ms.saturating_sub(deadlines.current_until_ms);
        let was_paused = self.was_current && late_ms >= PAUSE_MS;

        let has_lapsed = self.recovery.is_some_and(|recovery| recovery.has_lapsed);
        let is_lapsing = self.held_claims && !has_lapsed && deadlines.claims_until_ms <= now_ms;

        if was_paused || (is_lapsing && self.is_only_slow()) {
            self.begin_recovery(now_ms, time_scale);
        }
    }

    /// Joins the recovery that the registry may have begun, if its reason has arrived here only
    /// after the claims ran out.
    fn follow_recovery(&mut self, now_ms: u64, time_scale: u64) {
        let lapsed_ms = self.deadlines.claims_until_ms;
        let ends_ms = lapsed_ms.saturating_add(self.recovery_ms(time_scale));
        let may_be_running = lapsed_ms > 0 && (lapsed_ms..ends_ms).contains(&now_ms);

        if may_be_running && !self.held_claims && self.recovery.is_none() && self.is_only_slow() {
            self.begin_recovery(lapsed_ms, time_scale);
        }
    }

    fn recovery_ms(&self, time_scale: u64) -> u64 {
        RECOVERY_MS * time_scale + self.peak_slowness_ms
    }

    fn is_only_slow(&self) -> bool {
        self.peak_slowness_ms > 0 && !self.deadlines.is_in_doubt
    }

    fn begin_recovery(&mut self, since_ms: u64, time_scale: u64) {
        self.recovery = Some(CatchUp {
            ends_ms: since_ms + self.recovery_ms(time_scale),
            lease_end_revision: self.deadlines.lease_end_revision,
            has_lapsed: false,
        });
    }

    /// Continues any recovery. Returns whether the claims count as lost from now on.
    fn update_claims(&mut self, now_ms: u64) -> bool {
        let mut keeps_claims = now_ms < self.deadlines.claims_until_ms;
        if let Some(recovery) = &mut self.recovery {
            let has_expired = recovery.lease_end_revision != self.deadlines.lease_end_revision;
            recovery.has_lapsed = has_expired || !keeps_claims;
            keeps_claims = !has_expired && (keeps_claims || now_ms < recovery.ends_ms);

            let is_current = now_ms < self.deadlines.current_until_ms;
            if is_current || recovery.ends_ms + CLOSING_MS <= now_ms {
                self.recovery = None;
            }
        }

        let is_lost = self.held_claims && !keeps_claims;
        self.held_claims = keeps_claims;
        is_lost
    }

    /// Returns when [`Context::check_read_lease`] is due, in monotonic microseconds.
    pub fn next_deadline(&self) -> Option<u64> {
        (self.due_us != u64::MAX).then_some(self.due_us)
    }
}

impl Context {
    /// Returns until when this node may rely on its catalog, and what waits for that.
    #[inline]
    pub fn read_lease(&self) -> &ShardReadLease {
        &self.read_lease
    }

    /// Sets the mode in which the catalog starts, before anything waits for it.
    pub fn start_in(&mut self, mode: Mode) {
        self.read_lease = ShardReadLease::new(mode);
        self.log.set_mode(&self.catalog, mode, self.now.mono_ms());
    }

    /// Returns how this broker's catalog changes.
    #[inline]
    pub fn mode(&self) -> Mode {
        self.read_lease.mode
    }

    /// Returns the operator's factor for the cluster's timeouts.
    pub fn time_scale(&self) -> u64 {
        let cluster = self.network.cluster.as_ref();
        cluster.map_or(1, |cluster| cluster.time_scale)
    }

    /// Returns how long a client's request waits for the cluster.
    pub fn request_timeout_ms(&self) -> u64 {
        REQUEST_TIMEOUT_MS * self.time_scale() + self.read_lease.deadlines.slowness_ms
    }

    /// Returns whether every acknowledged change is in force on this node.
    #[inline]
    pub fn is_current(&self) -> bool {
        self.now.mono_ms() < self.read_lease.deadlines.current_until_ms
    }

    /// Returns whether a user's connections must wait, because this node may have missed the user's
    /// removal. They then get no deliveries, and their input is not read.
    #[inline]
    pub fn is_user_paused(&self, user: &Principal) -> bool {
        !self.is_current()
            && matches!(user, Principal::User { .. })
            && !self.read_lease.has_closed_clients
    }

    /// Returns whether this node is in an *outage*: it refuses clients or cannot serve them, because
    /// its disk is full, it is not current, or it is suspended or paused. That a client is absent
    /// then says nothing about the client.
    pub fn is_in_outage(&self) -> bool {
        self.outage_ends_ms() > self.now.mono_ms()
    }

    /// Returns whether a client has not chosen to leave: the broker has ended it, or it has failed
    /// during an [outage](Context::is_in_outage). It has then given up no queue and no message.
    pub fn is_involuntary(&self, reason: CloseReason) -> bool {
        match reason {
            CloseReason::Clean => false,
            CloseReason::Failed | CloseReason::Dismissed | CloseReason::Shutdown => true,
            _ => self.is_in_outage(),
        }
    }

    /// Returns the earliest end of the present outage, or else the end of the latest one, in
    /// monotonic milliseconds. Services learn from [`ServiceEvent::ReadLeaseChanged`] when the node
    /// has become current again.
    pub fn outage_ends_ms(&self) -> u64 {
        let is_lasting =
            self.read_lease.is_suspended || self.storage.pressure().low_space || !self.is_current();
        if is_lasting {
            self.now.mono_ms() + OUTAGE_TAIL_MS
        } else {
            self.read_lease.outage_ends_ms
        }
    }

    /// Records that the shell turns all clients away, or that it serves them again after a
    /// suspension or a pause of the process.
    pub fn set_serving(&mut self, is_serving: bool) {
        self.read_lease.is_suspended = !is_serving;
        self.note_outage();
    }

    /// Records whether the store is short of space.
    pub fn set_low_space(&mut self, low: bool) {
        if self.storage.pressure().low_space {
            self.note_outage();
        }
        self.storage.set_low_space(low, self.now);
    }

    fn note_outage(&mut self) {
        self.read_lease.outage_ends_ms = self.now.mono_ms() + OUTAGE_TAIL_MS;
    }

    /// See [`ReadLease::is_in_doubt`].
    #[inline]
    pub fn is_in_doubt(&self) -> bool {
        self.read_lease.deadlines.is_in_doubt
    }

    /// See [`ReadLease::has_never_joined`].
    #[inline]
    pub fn has_never_joined(&self) -> bool {
        self.read_lease.deadlines.has_never_joined
    }

    /// Returns whether no other node can have been given this node's claims.
    #[inline]
    pub fn holds_claims(&self) -> bool {
        self.now.mono_ms() < self.read_lease.deadlines.claims_until_ms
    }

    /// Returns whether the node has been paused or slow, and another may have been given its claims.
    /// Consumers and the holders of client ids must then wait.
    #[inline]
    pub fn is_unsure_of_claims(&self) -> bool {
        let recovery = self.read_lease.recovery.as_ref();
        recovery.is_some_and(|recovery| recovery.has_lapsed) && !self.read_lease.has_closed_clients
    }

    /// Records that a shutdown has closed this shard's clients. The node then gives up its lease,
    /// which looks like a lapse, but its queues must go on to finish their work.
    pub fn set_clients_closed(&mut self) {
        self.read_lease.has_closed_clients = true;
    }

    /// Ends the claims of a silent node as soon as its lease allows. A request that waits for them
    /// must repeat this, because a renewal of the lease voids it.
    pub fn want_claims_of(&mut self, node: BrokerId) {
        self.outbox
            .send(REGISTRY, ClusterMail::WantClaims(node).into());
    }

    /// Returns whether the node is not current, but has been so recently that a request should wait
    /// instead of failing.
    pub fn may_await_read_lease(&self) -> bool {
        self.read_lease.may_await(self.now.mono_ms())
    }

    /// Sends `due` as soon as [`Context::may_await_read_lease`] is false.
    pub fn when_current(&mut self, due: Due) {
        if self.may_await_read_lease() {
            self.read_lease.waiters.push(due);
        } else {
            due.send(&mut self.outbox);
        }
    }

    /// Returns whether this node knows all subscriptions and bindings that a message must reach.
    #[inline]
    pub fn knows_routes(&self) -> bool {
        self.is_current() && self.read_lease.routing_hold.is_none()
    }

    /// Returns whether a message should wait for [`Context::knows_routes`] instead of failing.
    pub fn may_await_routes(&self) -> bool {
        self.read_lease.routing_hold == Some(RoutingHold::Waiting) || self.may_await_read_lease()
    }

    /// Sends `due` when [`Context::may_await_routes`] may have turned false.
    pub fn when_routes_are_known(&mut self, due: Due) {
        if self.read_lease.routing_hold == Some(RoutingHold::Waiting) {
            self.read_lease.route_waiters.push(due);
        } else {
            self.when_current(due);
        }
    }

    /// Tells all shards that a send was refused for lack of routes. Its sender may be a consumer,
    /// which then fails on a healthy message.
    #[cold]
    pub fn share_refusal(&mut self) {
        if self.storage.note_refusal(self.now) {
            self.outbox
                .send_to_others(|| ClusterMail::SendRefused.into());
        }
    }

    /// Registry only: holds or releases the messages for topics and exchanges on all shards.
    pub fn share_routing_hold(&mut self, hold: Option<RoutingHold>) {
        self.outbox
            .send_to_others(|| ClusterMail::RoutingHold(hold).into());
        self.set_routing_hold(hold);
    }

    /// Carries out [`Context::share_routing_hold`] on this shard.
    pub fn set_routing_hold(&mut self, hold: Option<RoutingHold>) {
        self.read_lease.routing_hold = hold;
        self.tell_services(|| ServiceEvent::ReadLeaseChanged);
        for due in std::mem::take(&mut self.read_lease.route_waiters) {
            self.when_routes_are_known(due);
        }
    }

    /// Fails the clients' requests that wait for this node to be current, or for their turn in the
    /// log.
    pub fn withdraw_requests(&mut self) {
        self.log.withdraw_commands();
        self.read_lease.timeout_ms = Some(self.now.mono_ms());
        self.report_read_lease();
    }

    /// Registry only: gives all shards the node's mode and deadlines, if they have changed.
    pub fn share_read_lease(&mut self) {
        let mode = self.log.mode();
        let mut deadlines = self.log.read_lease();
        let is_new = self.catalog.state().log_id() == 0 || self.has_never_joined();
        deadlines.has_never_joined =
            mode == Mode::Log && is_new && deadlines.current_until_ms <= self.now.mono_ms();
        deadlines.slowness_ms = self.log.slowness_ms();
        if self.has_majority_lapsed() {
            let election_ms = SLOW_ELECTION_MS * self.time_scale();
            deadlines.slowness_ms = deadlines.slowness_ms.max(election_ms);
        }
        if let Some(node) = self.catalog.state().node(self.log.holder().node) {
            deadlines.lease_end_revision = node.lease_end_revision;
        }

        if mode != self.read_lease.mode || deadlines != self.read_lease.deadlines {
            self.outbox
                .send_to_others(|| ClusterMail::ReadLease(mode, deadlines).into());
            self.set_read_lease(mode, deadlines);
        }
    }

    /// Returns whether this node belongs to a majority that is connected, but not current. An idle
    /// cluster learns only in this way, during an election, that its disks are slow.
    fn has_majority_lapsed(&self) -> bool {
        if self.is_current() || !self.log.status().has_majority {
            return false;
        }

        let others = &self.members.others;
        let lapsed = 1 + others.values().filter(|member| member.has_lapsed).count();
        lapsed * 2 > others.len() + 1
    }

    /// Returns whether the node has a majority, and disks or links have proved slow since it was last
    /// current.
    pub fn is_only_slow(&self) -> bool {
        self.read_lease.is_only_slow()
    }

    /// Replaces this shard's copy of the node's mode and deadlines.
    pub fn set_read_lease(&mut self, mode: Mode, deadlines: ReadLease) {
        let now_ms = self.now.mono_ms();
        let has_same_claims =
            deadlines.claims_until_ms == self.read_lease.deadlines.claims_until_ms;
        self.read_lease.mode = mode;
        self.read_lease.replace_deadlines(deadlines, now_ms);

        if !self.is_current() && has_same_claims && self.shard() != REGISTRY {
            let time_scale = self.time_scale();
            self.read_lease.follow_recovery(now_ms, time_scale);
        }

        self.report_read_lease();
    }

    /// Tells the services if a deadline has passed. Returns whether there may be events.
    #[inline]
    pub fn check_read_lease(&mut self) -> bool {
        let is_due = self.read_lease.due_us <= self.now.mono_us;
        if is_due {
            let time_scale = self.time_scale();
            self.read_lease
                .begin_recovery_if_due(self.now.mono_ms(), time_scale);
            self.report_read_lease();
        }
        is_due
    }

    #[cold]
    fn report_read_lease(&mut self) {
        let now_ms = self.now.mono_ms();
        let is_current = self.is_current();

        if std::mem::replace(&mut self.read_lease.was_current, is_current) != is_current {
            self.tell_services(|| ServiceEvent::ReadLeaseChanged);
        }
        if self.read_lease.update_claims(now_ms) {
            self.tell_services(|| ServiceEvent::ClaimsLost);
        }

        if is_current {
            self.read_lease.timeout_ms = None;
        } else {
            let timeout_ms = now_ms + self.request_timeout_ms();
            self.read_lease.timeout_ms.get_or_insert(timeout_ms);
        }
        if !self.may_await_read_lease() {
            for due in self.read_lease.waiters.drain(..) {
                due.send(&mut self.outbox);
            }
        }

        let ReadLease {
            current_until_ms,
            claims_until_ms,
            ..
        } = self.read_lease.deadlines;
        let recovery = self.read_lease.recovery.iter();
        let deadlines = [current_until_ms, claims_until_ms]
            .into_iter()
            .chain(recovery.flat_map(|recovery| [recovery.ends_ms, recovery.ends_ms + CLOSING_MS]))
            .chain(self.read_lease.timeout_ms);
        let due_ms = deadlines.filter(|at_ms| now_ms < *at_ms).min();
        self.read_lease.due_us = due_ms.map_or(u64::MAX, |at_ms| at_ms.saturating_mul(1000));
    }

    /// Sends an event to every service of this shard.
    pub fn tell_services(&mut self, event: impl Fn() -> ServiceEvent) {
        for service in Service::ALL {
            self.outbox.post(service.event(event()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLAIMS_END_MS: u64 = 8_000;

    fn lease(slowness_ms: u64) -> ReadLease {
        ReadLease {
            current_until_ms: 3_000,
            claims_until_ms: CLAIMS_END_MS,
            slowness_ms,
            ..ReadLease::default()
        }
    }

    fn holder(deadlines: ReadLease) -> ShardReadLease {
        let mut read_lease = ShardReadLease::new(Mode::Log);
        read_lease.replace_deadlines(deadlines, 0);
        assert!(!loses_claims(&mut read_lease, 0));
        read_lease
    }

    fn loses_claims(read_lease: &mut ShardReadLease, now_ms: u64) -> bool {
        read_lease.begin_recovery_if_due(now_ms, 1);
        read_lease.update_claims(now_ms)
    }

    #[test]
    fn a_slow_node_keeps_its_holders_until_its_recovery_ends() {
        let mut read_lease = holder(lease(4_000));
        let end_ms = CLAIMS_END_MS + RECOVERY_MS + 4_000;

        assert!(!loses_claims(&mut read_lease, CLAIMS_END_MS));
        assert!(!loses_claims(&mut read_lease, end_ms - 1));
        assert!(loses_claims(&mut read_lease, end_ms));
    }

    #[test]
    fn a_fast_node_or_one_without_a_majority_has_no_recovery() {
        let in_doubt = ReadLease {
            is_in_doubt: true,
            ..lease(4_000)
        };
        for deadlines in [lease(0), in_doubt] {
            assert!(loses_claims(&mut holder(deadlines), CLAIMS_END_MS));
        }
    }

    #[test]
    fn a_slowness_that_falls_and_rises_lengthens_a_recovery_only_to_its_peak() {
        let mut read_lease = holder(lease(4_000));
        assert!(!loses_claims(&mut read_lease, CLAIMS_END_MS));

        for slowness_ms in [1_000, 5_000, 1_000, 5_000] {
            read_lease.replace_deadlines(lease(slowness_ms), CLAIMS_END_MS);
        }

        let end_ms = CLAIMS_END_MS + RECOVERY_MS + 5_000;
        assert!(!loses_claims(&mut read_lease, end_ms - 1));
        assert!(loses_claims(&mut read_lease, end_ms));
    }

    #[test]
    fn a_shard_follows_a_recovery_for_as_long_as_it_can_last() {
        for (delay_ms, follows) in [(1, true), (RECOVERY_MS, true), (RECOVERY_MS + 4_000, false)] {
            let mut read_lease = holder(lease(0));
            assert!(loses_claims(&mut read_lease, CLAIMS_END_MS));

            let now_ms = CLAIMS_END_MS + delay_ms;
            read_lease.replace_deadlines(lease(4_000), now_ms);
            read_lease.follow_recovery(now_ms, 1);
            assert_eq!(read_lease.recovery.is_some(), follows, "{delay_ms}");
        }
    }
}
