//! The state of lanes for operators: what moves, what does not, and why.

use super::incoming::Incoming;
use super::outgoing::Outgoing;
use super::pairing::Pairing;
use super::queue_lanes::QueueLanes;
use super::{Lanes, Meter};
use packhorse_engine::command::{Alarm, LaneFilter, LaneReport, LinkState, Stall, Traffic};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Label, Subject, Survey};
use packhorse_engine::queues::QueueSet;
use packhorse_lane::wire::{Conflict, LaneRefusal, MessageRefusal, Shortage};
use packhorse_lane::{Phase, Tag};
use packhorse_model::{BrokerId, LaneId, QueueId, QueueKind, SortedMap, sort_by};
use packhorse_queue::{Gate, Queue};
use std::sync::Arc;

/// How long a lane waits before that is reported as a fault.
const STALL_MS: u64 = 5_000;
const BOUNCE_ALARM_MS: u64 = 60_000;
/// Lanes per shard that get an alarm of their own.
const MAX_ALARMS: usize = 10;
/// Stalls that are part of normal operation.
const HARMLESS: [&str; 5] = [
    "no-demand",
    "paused",
    "not-forwardable",
    "closing",
    "draining",
];

pub(super) fn describe_refusal(refusal: LaneRefusal) -> Stall {
    let (code, text) = match refusal {
        LaneRefusal::Unauthorized => (
            "unauthorized",
            "the bridge's user has no permission for this queue",
        ),
        LaneRefusal::NotFound => (
            "not-found",
            "the destination has no such queue and does not create it",
        ),
        LaneRefusal::Gone => ("gone", "the destination queue was deleted"),
        LaneRefusal::Draining => ("draining", "the destination is being drained"),
        LaneRefusal::Closing => ("closing", "the connection is closing"),
    };
    Stall::new(code, text)
}

pub(super) fn describe_conflict(conflict: Conflict) -> Stall {
    let (code, end) = match conflict {
        Conflict::SourceOlder => ("source-older", "source"),
        Conflict::TargetOlder => ("target-older", "destination"),
    };
    let advice = "to continue, run `packhorse cluster abandon-peer` for the restored broker on each \
                  of its peers, which may deliver messages twice";
    Stall::new(
        code,
        format!("the data directory of the lane's {end} was restored from an older copy; {advice}"),
    )
}

fn describe_shortage(shortage: Shortage) -> Stall {
    match shortage {
        Shortage::Full => Stall::new("target-full", "the destination queue is full"),
        Shortage::Disk => Stall::new("disk-full", "the destination's disk is full"),
        Shortage::NoDemand => Stall::new("no-demand", "no consumer at the destination has credit"),
    }
}

pub(super) fn describe_refused(reason: MessageRefusal) -> Stall {
    let (code, text) = match reason {
        MessageRefusal::Busy | MessageRefusal::TooManyMessages | MessageRefusal::TooManyBytes => (
            "target-full",
            "the destination has no capacity for the next message",
        ),
        MessageRefusal::TooLarge => (
            "not-forwardable",
            "a message is too large for the destination",
        ),
        MessageRefusal::Sender => (
            "unauthorized",
            "a message has another user's id; grant the bridge's user `manage` on the queue",
        ),
    };
    Stall::new(code, text)
}

fn awaiting_home() -> Stall {
    Stall::new(
        "no-home",
        "the queue needs a home, and the node that assigns homes has not answered",
    )
}

fn disconnected() -> (LinkState, Option<Stall>) {
    (
        LinkState::Connecting,
        Some(Stall::new("disconnected", "the peer is not connected")),
    )
}

/// A lane, or a pairing that should have one.
struct Row {
    peer: BrokerId,
    peer_queue: QueueId,
    label: Option<Arc<Label>>,
    /// The lane's state and traffic. [`Row::into_report`] adds the names and the id.
    report: LaneReport,
}

impl Row {
    fn label(&self, known: &SortedMap<BrokerId, Arc<Label>>) -> Arc<Label> {
        if let Some(label) = self.label.as_ref().or(known.get(&self.peer)) {
            return label.clone();
        }

        Arc::new(Label {
            peer: self.peer,
            node: format!("{:032x}", u128::from_be_bytes(self.peer.0)),
            bridge: None,
            is_local: false,
        })
    }

    fn traffic(&self) -> Traffic {
        let mut traffic = self.report.traffic;
        traffic.stalled = self.is_stalled().into();
        traffic
    }

    fn into_report(self, survey: &Survey, queue: QueueId, name: &str) -> LaneReport {
        let label = self.label(&survey.labels);
        let traffic = self.traffic();

        let mut report = self.report;
        report.id = lane_id(queue, report.outgoing, self.peer, self.peer_queue);
        report.queue = name.into();
        report.peer = label.node.clone();
        report.bridge = label.bridge.as_ref().map(ToString::to_string);
        report.traffic = traffic;
        report
    }

    /// Returns whether a fault holds up the lane. An idle lane counts only if it was refused.
    fn is_stalled(&self) -> bool {
        let LaneReport {
            stall,
            traffic,
            state,
            ..
        } = &self.report;
        let has_work = traffic.backlog + traffic.moving > 0 || *state == LinkState::Refused;
        has_work
            && stall
                .as_ref()
                .is_some_and(|stall| !HARMLESS.contains(&stall.code))
    }
}

/// The messages that a queue has for one peer, and what holds them up.
struct Supply {
    backlog: u64,
    state: LinkState,
    stall: Option<Stall>,
}

/// Builds the rows of one queue.
struct Inspection<'a> {
    lanes: &'a Lanes,
    queue_lanes: &'a QueueLanes,
    queue: Option<&'a Queue>,
    now_ms: u64,
}

impl Inspection<'_> {
    fn rows(&self) -> Vec<Row> {
        let QueueLanes {
            outgoing,
            incoming,
            pairings,
            ..
        } = self.queue_lanes;
        let mut rows = Vec::new();
        rows.extend(outgoing.iter().map(|lane| self.outgoing(lane)));
        rows.extend(incoming.iter().map(|lane| self.incoming(lane)));
        for pairing in pairings {
            for is_outgoing in [true, false] {
                rows.extend(self.without_lane(pairing, is_outgoing));
            }
        }
        rows
    }

    fn ready(&self) -> u64 {
        self.queue.map_or(0, Queue::ready)
    }

    fn traffic(&self, meter: &Meter, backlog: u64, moving: u64) -> Traffic {
        let mut traffic = meter.totals;
        traffic.lanes = 1;
        traffic.backlog = backlog;
        traffic.moving = moving;
        traffic.last_progress_ms = meter.progress_ms.map(|at| self.now_ms - at);
        traffic
    }

    /// Returns the backlog for a peer, and what holds it up before any lane is involved.
    fn supply(&self, pairing: &Pairing) -> Supply {
        let unforwardable = "the ready messages came from this peer, exceed the hop limit, or have a size or user id that it refuses";
        let is_wanted = pairing.pushes()
            || pairing.has_demand() && self.queue_lanes.activity.demand.consumers == 0;

        let mut supply = Supply {
            backlog: pairing.backlog,
            state: LinkState::Up,
            stall: None,
        };
        if self.queue.is_some_and(Queue::is_paused) {
            supply.backlog = self.ready();
            supply.stall = Some(Stall::new("paused", "the queue is paused"));
        } else if pairing.withholds(self.ready()) {
            supply.backlog = self.ready();
            supply.state = LinkState::Refused;
            supply.stall = Some(describe_refusal(LaneRefusal::Unauthorized));
        } else if let Some(refusal) = pairing.remote.refusal {
            supply.state = LinkState::Refused;
            supply.stall = Some(describe_refusal(refusal));
        } else if pairing.has_reported(|report| report.wants_home) && !pairing.restrictions.is_homed
        {
            supply.stall = Some(awaiting_home());
        } else if is_wanted && pairing.backlog == 0 && self.ready() > 0 {
            supply.stall = Some(Stall::new("not-forwardable", unforwardable));
        } else if pairing.backlog > 0 && !pairing.pushes() && !pairing.has_demand() {
            supply.stall = Some(describe_shortage(Shortage::NoDemand));
        }
        supply
    }

    /// Describes an outgoing lane. Of several reasons for a stall, it reports a conflict first,
    /// then a missing connection, a refusal, a silent peer, and last a lack of credit.
    fn outgoing(&self, lane: &Outgoing) -> Row {
        let pairing = self.queue_lanes.pairings.iter().find(|pairing| {
            Some(pairing.session.id) == lane.session && pairing.session.terms.sends
        });
        let Supply {
            backlog,
            state,
            stall,
        } = match pairing {
            Some(pairing) => self.supply(pairing),
            None => Supply {
                backlog: 0,
                state: LinkState::Disabled,
                stall: None,
            },
        };

        let phase = lane.source().phase();
        let waited_ms = self.now_ms - lane.waiting_since_ms;
        let is_overdue = (lane.moving() > 0 || phase == Phase::Proposed) && waited_ms >= STALL_MS;
        let overdue = || {
            Stall::new(
                "no-progress",
                format!("the peer has not answered for {} s", waited_ms / 1000),
            )
        };
        let shortage = if backlog > 0 {
            lane.shortage()
                .map(describe_shortage)
                .or(lane.refused.map(describe_refused))
        } else {
            None
        };

        let (state, stall) = match (phase, lane.released) {
            (Phase::Conflict(conflict), _) => {
                (LinkState::Refused, Some(describe_conflict(conflict)))
            }
            _ if lane.session.is_none() => disconnected(),
            (_, Some(refusal)) => (LinkState::Refused, Some(describe_refusal(refusal))),
            (Phase::Proposed, _) => (LinkState::Handshaking, is_overdue.then(overdue)),
            _ => (state, is_overdue.then(overdue).or(stall).or(shortage)),
        };

        let backlog = if lane.session.is_none() && lane.is_open() {
            self.ready()
        } else {
            backlog
        };
        let moving = self
            .queue
            .map_or(0, |queue| queue.lanes().moving_on(lane.id));
        let traffic = self.traffic(&lane.meter, backlog, moving);
        let epoch = lane.source().epoch();
        let credit = lane.credit();
        let report = LaneReport {
            outgoing: true,
            state,
            stall,
            epoch,
            credit,
            traffic,
            id: String::new(),
            queue: String::new(),
            peer: String::new(),
            bridge: None,
        };
        Row {
            peer: lane.id.peer,
            peer_queue: lane.id.peer_queue,
            label: lane.meter.label.clone(),
            report,
        }
    }

    /// Describes an incoming lane. Its backlog is what the peer has advertised as ready to send.
    fn incoming(&self, lane: &Incoming) -> Row {
        let peer = lane.id.peer;
        let peer_queue = lane.id.peer_queue;
        let pairings =
            self.queue_lanes.pairings.iter().filter(|pairing| {
                pairing.session.peer() == peer && pairing.remote_id == peer_queue
            });
        let backlog = pairings
            .clone()
            .map(|pairing| pairing.remote.supply)
            .max()
            .unwrap_or(0)
            .min(u32::MAX.into());
        let withheld = pairings
            .clone()
            .any(|pairing| pairing.remote.withholds)
            .then_some(LaneRefusal::Unauthorized);

        let (state, stall) = match (lane.conflict, lane.refusal.or(withheld)) {
            (Some(conflict), _) => (LinkState::Refused, Some(describe_conflict(conflict))),
            _ if self.lanes.shared.outlets.newest_to(peer).is_none() => disconnected(),
            (_, Some(refusal)) => (LinkState::Refused, Some(describe_refusal(refusal))),
            _ if self.queue.and_then(Gate::of) == Some(&Gate::closed()) => {
                (LinkState::Up, Some(awaiting_home()))
            }
            _ if backlog > 0 => (LinkState::Up, lane.credit.shortage.map(describe_shortage)),
            _ => (LinkState::Up, None),
        };

        let epoch = lane.target.epoch();
        let credit = lane.outstanding();
        let traffic = self.traffic(&lane.meter, backlog, 0);
        let report = LaneReport {
            state,
            stall,
            epoch,
            credit,
            traffic,
            id: String::new(),
            queue: String::new(),
            outgoing: false,
            peer: String::new(),
            bridge: None,
        };
        Row {
            peer,
            peer_queue,
            label: lane.meter.label.clone(),
            report,
        }
    }

    /// Returns a row for one direction of a pairing that has no lane, if there is something to
    /// show: a plain AMQP link, ready messages that should leave, or messages that the peer
    /// withholds for lack of permission.
    fn without_lane(&self, pairing: &Pairing, outgoing: bool) -> Option<Row> {
        let peer = pairing.session.peer();
        let idle = Meter::default();
        let mut report = LaneReport {
            outgoing,
            traffic: self.traffic(&idle, 0, 0),
            ..LaneReport::default()
        };

        if let Some(links) = &pairing.plain {
            let (link, backlog) = if outgoing {
                (&links.push, self.ready())
            } else {
                (&links.pull, 0)
            };
            let status = link.status.clone()?;
            let is_full = if outgoing {
                backlog > 0 && status.credit == 0
            } else {
                self.queue
                    .is_some_and(|queue| queue.capacity().full().is_some())
            };
            let shortage = (is_full && status.state == LinkState::Up)
                .then(|| describe_shortage(Shortage::Full));
            report.state = status.state;
            report.stall = status.stall.or(shortage);
            report.credit = status.credit;
            report.traffic = self.traffic(&link.meter, backlog, status.traffic.moving);
        } else if outgoing {
            let is_expected =
                pairing.session.terms.sends && (!pairing.session.is_cluster() || pairing.evacuates);
            if !is_expected || self.ready() == 0 || self.queue_lanes.lane_of(pairing).is_some() {
                return None;
            }

            let supply = self.supply(pairing);
            report.traffic.backlog = supply.backlog;
            report.state = supply.state;
            report.stall = supply.stall;
            if !pairing.pushes() && !pairing.remote_exists && pairing.may_send {
                report.state = LinkState::Up;
                report.stall = Some(describe_shortage(Shortage::NoDemand));
            }
        } else if pairing.remote.withholds
            && self
                .queue_lanes
                .incoming
                .iter()
                .all(|lane| lane.id.peer != peer)
        {
            report.state = LinkState::Refused;
            report.stall = Some(describe_refusal(LaneRefusal::Unauthorized));
        } else {
            return None;
        }

        Some(Row {
            peer,
            peer_queue: pairing.remote_id,
            label: Some(pairing.session.label.clone()),
            report,
        })
    }
}

impl Lanes {
    /// Returns the rows of the queues from `first` on, each with its queue's id and name.
    fn rows<'a>(
        &'a self,
        cx: &'a Context,
        queues: &'a QueueSet,
        first: QueueId,
    ) -> impl Iterator<Item = (QueueId, &'a str, Row)> {
        self.by_queue
            .range(first..)
            .flat_map(move |(&id, queue_lanes)| {
                let name = queue_lanes.name.as_ref().map_or("", |name| name.as_str());
                let inspection = Inspection {
                    lanes: self,
                    queue_lanes,
                    queue: queues.get(id),
                    now_ms: cx.now.mono_ms(),
                };
                inspection
                    .rows()
                    .into_iter()
                    .map(move |row| (id, name, row))
            })
    }

    /// Merges this shard's lanes into a page, which keeps one lane too many to show that more
    /// follow.
    fn list(&self, cx: &Context, queues: &QueueSet, filter: &LaneFilter, survey: &mut Survey) {
        let length = filter
            .limit
            .map_or(usize::MAX, |limit| limit.saturating_add(1));
        let first = filter
            .id
            .as_ref()
            .or(filter.after.as_ref())
            .map_or(QueueId(0), |id| queue_of(id));

        let mut page: Vec<LaneReport> = Vec::new();
        for (queue, name, row) in self.rows(cx, queues, first) {
            // The rows of one queue are not sorted, so a full page can end only between queues.
            if page.len() >= length && queue_of(&page[length - 1].id) < queue {
                break;
            }

            let lane = row.into_report(survey, queue, name);
            let wanted = [
                (&filter.id, Some(&lane.id)),
                (&filter.queue, Some(&lane.queue)),
                (&filter.bridge, lane.bridge.as_ref()),
            ];
            let is_later = filter.after.as_deref().map(position) < Some(position(&lane.id));
            if is_later
                && wanted
                    .iter()
                    .all(|(only, value)| only.is_none() || only.as_ref() == *value)
            {
                page.push(lane);
            }
        }

        survey.lanes.append(&mut page);
        sort_by(&mut survey.lanes, |a, b| {
            position(&a.id).cmp(&position(&b.id))
        });
        survey.lanes.truncate(length);
    }

    /// Adds this shard's lanes to a survey, as a list or as totals.
    pub(super) fn survey(&self, cx: &Context, queues: &QueueSet, survey: &mut Survey) {
        if let Subject::Lanes(filter) = &survey.subject {
            return self.list(cx, queues, &filter.clone(), survey);
        }

        Self::count_messages(queues, survey);
        self.count_open_lanes(cx, survey);
        self.sum_traffic(cx, queues, survey);

        if self.shared.draining && !cx.members.others.is_empty() {
            for list in queues.retained_lists(cx) {
                survey.retained += list.history.messages + list.undo.messages;
            }
        }
    }

    /// Counts this shard's messages, and those that wait for each disconnected bridge.
    fn count_messages(queues: &QueueSet, survey: &mut Survey) {
        survey.messages += queues.rounds().copies_in_transit();
        for queue in queues.iter().chain(queues.terminating()) {
            let stats = queue.stats();
            survey.messages += stats.depth + stats.staged;
            let may_leave = stats.ready > 0
                && matches!(queue.id().kind(), QueueKind::Queue | QueueKind::Forwarder);
            for (terms, backlog) in survey.backlogs.iter_mut() {
                if may_leave && terms.covers(queue.name()) {
                    *backlog += stats.ready;
                }
            }
        }
    }

    /// Counts the lanes that a drain must wait for. A home that has yet to move counts as one.
    fn count_open_lanes(&self, cx: &Context, survey: &mut Survey) {
        for queue_lanes in self.by_queue.values() {
            let is_home = queue_lanes
                .ordering
                .as_ref()
                .is_some_and(|ordering| ordering.is_home());
            if is_home && self.shared.draining && !cx.members.others.is_empty() {
                survey.open_lanes += 1;
            }
            let outgoing = queue_lanes
                .outgoing
                .iter()
                .filter(|lane| lane.is_open() && lane.session.is_some())
                .count();
            let incoming = queue_lanes
                .incoming
                .iter()
                .filter(|lane| lane.target.is_open())
                .count();
            survey.open_lanes += (outgoing + incoming) as u64;
        }
    }

    /// Sums the traffic of present and past lanes by bridge or node, and notes the first stall of
    /// each.
    fn sum_traffic(&self, cx: &Context, queues: &QueueSet, survey: &mut Survey) {
        for (label, totals) in self.shared.retired.iter() {
            let (traffic, _) = survey.sums.entry(label.clone()).or_default();
            traffic.add(totals);
        }

        for (_, name, mut row) in self.rows(cx, queues, QueueId(0)) {
            let (traffic, first) = survey.sums.entry(row.label(&survey.labels)).or_default();
            // Leave out the backlog of a disconnected lane. Its bridge or node reports on its own
            // connection, which may lead to a replacement of that peer by now.
            if row.report.state == LinkState::Connecting {
                row.report.traffic.backlog = 0;
            }
            traffic.add(&row.traffic());
            if first.is_none()
                && row.is_stalled()
                && let Some(stall) = &row.report.stall
            {
                *first = Some(Stall::new(
                    stall.code,
                    format!("queue \"{name}\": {}", stall.text),
                ));
            }
        }
    }

    /// Returns the alarms about this shard's lanes.
    pub fn alarms(&self, cx: &Context, queues: &QueueSet) -> Vec<Alarm> {
        let mut alarms = self.stranded_alarms(cx, queues);
        alarms.extend(self.stall_alarms(cx, queues));
        alarms.extend(self.ordering_alarms(cx, queues));
        alarms.extend(self.bounce_alarms(cx));
        alarms
    }

    /// Reports the lanes that make no progress, and the messages that are in doubt.
    fn stall_alarms(&self, cx: &Context, queues: &QueueSet) -> Vec<Alarm> {
        let mut alarms = Vec::new();
        let mut in_doubt = 0;
        let mut stalled = 0;
        for (_, name, row) in self.rows(cx, queues, QueueId(0)) {
            let LaneReport {
                stall: Some(stall),
                traffic,
                state,
                ..
            } = &row.report
            else {
                continue;
            };
            let has_lasted = *state == LinkState::Refused
                || traffic.last_progress_ms.is_none_or(|ms| ms >= STALL_MS);
            if *state == LinkState::Connecting {
                in_doubt += traffic.moving;
            } else if row.is_stalled() && has_lasted {
                stalled += 1;
                if stalled <= MAX_ALARMS {
                    let peer = row.label.as_ref().map_or("", |label| &label.node);
                    let text = format!(
                        "the lane of queue \"{name}\" with broker \"{peer}\" is stalled: {}",
                        stall.text
                    );
                    alarms.push(Alarm {
                        code: "lane-stalled",
                        text,
                    });
                }
            }
        }

        if stalled > MAX_ALARMS {
            let text = format!(
                "{} more lanes are stalled; see `packhorse lane list`",
                stalled - MAX_ALARMS
            );
            alarms.push(Alarm {
                code: "lane-stalled",
                text,
            });
        }
        if in_doubt > 0 {
            let advice = "reconnect it, or run `packhorse cluster abandon-peer` if it is lost";
            let text = format!(
                "{in_doubt} messages are held because a disconnected peer may have them; {advice}"
            );
            alarms.push(Alarm {
                code: "messages-in-doubt",
                text,
            });
        }

        alarms
    }

    fn bounce_alarms(&self, cx: &Context) -> Vec<Alarm> {
        let bounces = |lane: &Outgoing| {
            lane.bounced_ms
                .is_some_and(|at| cx.now.mono_ms() < at + BOUNCE_ALARM_MS)
        };
        let bouncing = self
            .by_queue
            .values()
            .filter(|queue_lanes| queue_lanes.outgoing.iter().any(bounces));
        let names = bouncing.filter_map(|queue_lanes| queue_lanes.name.as_ref());

        let mut alarms = Vec::new();
        for name in names.take(MAX_ALARMS) {
            let text = format!(
                "messages of queue \"{name}\" keep moving between brokers; check for consumers that fail"
            );
            alarms.push(Alarm {
                code: "messages-bouncing",
                text,
            });
        }
        alarms
    }
}

fn lane_id(queue: QueueId, outgoing: bool, peer: BrokerId, peer_queue: QueueId) -> String {
    let direction = if outgoing { "out" } else { "in" };
    let tag = Tag::from(peer).value;
    format!(
        "{queue}-{direction}-{:08x}-{peer_queue}",
        (tag ^ (tag >> 32)) as u32
    )
}

/// Returns the id under which operators know an outgoing lane.
pub fn outgoing_lane_id(lane: LaneId) -> String {
    let is_outgoing = true;
    lane_id(lane.queue, is_outgoing, lane.peer, lane.peer_queue)
}

/// Returns the local queue of a lane, with whose number the lane's id begins.
fn queue_of(id: &str) -> QueueId {
    let number = id.split('-').next().and_then(|number| number.parse().ok());
    QueueId(number.unwrap_or(0))
}

/// Returns the key by which lanes are ordered.
fn position(id: &str) -> (QueueId, &str) {
    (queue_of(id), id)
}
