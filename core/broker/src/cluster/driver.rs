//! Connects this node's part in the log to its services, its shards and its peers.

use super::progress::PeerProgress;
use super::send;
use packhorse_catalog::log::{LogEvent, LogRequest};
use packhorse_catalog::{Key, LogPhase, Mark};
use packhorse_engine::command::Alarm;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{ClusterMail, REGISTRY, Service, ServiceEvent};
use packhorse_lane::wire::ClusterFrame;
use packhorse_model::{BrokerId, ShardId, SortedSet};
use packhorse_network::peers::Peers;

/// Maximum changed definitions that are passed to their services per turn, so that a large catalog
/// does not delay other work.
const DEFINITIONS_PER_TURN: usize = 256;

#[derive(Debug, Default)]
pub(super) struct LogDriver {
    /// The peers that the log was last told of.
    peers: SortedSet<BrokerId>,
    /// The last mark that was sent around the shards.
    mark: Mark,
    /// The code of the alarm that was last logged.
    logged_alarm: Option<&'static str>,
    pub(super) sent_total: u64,
    pub(super) received_total: u64,
}

impl LogDriver {
    pub(super) fn on_event(
        &mut self,
        cx: &mut Context,
        peers: &Peers,
        progress: &PeerProgress,
        event: LogEvent,
    ) {
        match &event {
            LogEvent::Send { to, bytes } => {
                if let Some(session) = progress.session(*to) {
                    send(
                        cx,
                        peers.log_path(session),
                        ClusterFrame::Log(bytes.clone()),
                    );
                }
            }
            LogEvent::Entries(entries) => self.received_total += entries.len() as u64,
            LogEvent::Snapshot(_) => self.received_total += 1,
            _ => {}
        }
        cx.log.on_event(event);
    }

    pub(super) fn take_requests(&mut self, cx: &mut Context) -> Vec<LogRequest> {
        let requests = cx.log.take_requests();
        let proposals = requests
            .iter()
            .filter(|request| matches!(request, LogRequest::Propose(_)));
        self.sent_total += proposals.count() as u64;
        requests
    }

    /// Records that the services have carried out every change. It counts as in force once it is
    /// durable, and the other shards have handled the mail that the services sent them.
    pub(super) fn on_services_done(&mut self, cx: &mut Context) {
        let mark = cx.catalog.mark();
        if std::mem::replace(&mut self.mark, mark) != mark {
            let next = ShardId(1);
            cx.send_when_durable(REGISTRY, ClusterMail::InForce { mark, next }.into());
        }
    }

    /// Advances the node's part in the log, and passes on what follows. Returns the next deadline.
    pub(super) fn update(&mut self, cx: &mut Context, peers: &PeerProgress) -> Option<u64> {
        let nodes = peers.nodes();
        if cx.log.is_open() && nodes != self.peers {
            cx.log
                .send(LogRequest::Peers(nodes.iter().copied().collect()));
            self.peers = nodes;
        }

        if let Some(cluster) = &cx.network.cluster {
            cx.log
                .set_times(cluster.time_scale, cluster.silent_node_grace_ms);
        }

        let now_ms = cx.now.mono_ms();
        let reports = peers.reports(cx.catalog.state().log_id());
        cx.log
            .update(&mut cx.catalog, cx.storage.batch(), &reports, now_ms);

        // Connections that have lost their claims are found by the queues that they still own.
        cx.share_read_lease();
        notify_services(cx);
        if cx.log.take_news() {
            cx.tell_services(|| ServiceEvent::LogChanged);
            // An upgrade depends on the same news, and is advanced before the log.
            cx.outbox.post(ClusterMail::Wake.into());
        }
        for (id, decision) in cx.log.take_decisions() {
            cx.outbox.post(ClusterMail::Decided(id, decision).into());
        }

        self.log_alarm(cx);
        cx.log.next_deadline(&cx.catalog, now_ms)
    }

    fn log_alarm(&mut self, cx: &mut Context) {
        let alarm = alarm(cx);
        let code = alarm.as_ref().map(|alarm| alarm.code);
        if std::mem::replace(&mut self.logged_alarm, code) == code {
            return;
        }

        if let Some(alarm) = alarm {
            cx.outbox.warn(alarm.text);
        } else if cx.log.has_entered() {
            cx.outbox.info(
                "this node has caught up with its cluster, and definitions can be changed again"
                    .into(),
            );
        }
    }
}

/// Sends the frames that extend leases. A node that gets none gives no answer, and the lease is then
/// renewed through the log.
pub(super) fn send_lease_frames(cx: &mut Context, peers: &Peers, progress: &PeerProgress) {
    for (node, frame) in cx.log.take_lease_frames() {
        if let Some(session) = progress.session(node) {
            send(cx, peers.log_path(session), ClusterFrame::Lease(frame));
        }
    }
}

/// Handles [`ClusterMail::InForce`].
///
/// Mail keeps its order only between two shards. So the mark returns to the registry after each
/// shard, and reaches the next one behind all that the registry has sent there.
pub(super) fn pass_mark(cx: &mut Context, mark: Mark, next: ShardId) {
    if cx.shard() != REGISTRY {
        let next = ShardId(next.0 + 1);
        cx.outbox
            .send(REGISTRY, ClusterMail::InForce { mark, next }.into());
    } else if next.0 < cx.config.shards {
        cx.outbox
            .send(next, ClusterMail::InForce { mark, next }.into());
    } else {
        cx.catalog.set_in_force(mark);
    }
}

/// Tells the services about the next changed definitions, which they must apply.
fn notify_services(cx: &mut Context) {
    for _ in 0..DEFINITIONS_PER_TURN {
        let Some(Key { kind, name }) = cx.catalog.pop_unapplied() else {
            break;
        };
        cx.outbox
            .post(Service::of(kind).event(ServiceEvent::Defined(kind, name)));
    }
}

/// Returns the alarm of a member that has been unable to use its log for some time.
pub(super) fn alarm(cx: &Context) -> Option<Alarm> {
    let is_active = !matches!(
        cx.log.phase(),
        LogPhase::Unopened | LogPhase::HandingOver | LogPhase::Closed
    );
    if !is_active
        || !cx.log.is_outage(cx.now.mono_ms())
        || !cx.catalog.state().is_member(cx.storage.broker_id())
    {
        return None;
    }

    let (code, text) = if cx.log.is_superseded() {
        (
            "not-current",
            "another process has entered the cluster as this node, so this one changes no definitions; \
             stop one of the two, and restart the other",
        )
    } else if cx.log.status().has_majority {
        (
            "not-current",
            "this node has not applied its cluster's latest definitions; \
             check its load, and its disk or database",
        )
    } else if cx.network.shares_database {
        (
            "no-majority",
            "this node cannot reach the cluster's log in the database, so it changes no definitions; \
             check the database",
        )
    } else {
        (
            "no-majority",
            "this node cannot reach a majority of its cluster, so it changes no definitions; start or \
             reconnect the other nodes. If they are lost for good, run `packhorse cluster abandon-peer NODE --force`. \
             If all are connected and this lasts, as after a restore, run `packhorse cluster bootstrap`",
        )
    };
    Some(Alarm {
        code,
        text: text.into(),
    })
}
