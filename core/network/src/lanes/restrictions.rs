//! The restrictions that a queue's home and loans put on one pairing, and the reports by which two
//! nodes agree on them.

use super::Env;
use super::pairing::Pairing;
use packhorse_lane::wire::{Frame, OrderReport, Usage};
use packhorse_model::{BrokerId, Origin, QueueId, Sequence};

/// The restrictions on the messages that cross one pairing. Each visit derives them anew, and the
/// default restricts nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Restrictions {
    pub(super) flow: Flow,
    pub(super) send_policy: SendPolicy,
    pub(super) intake: Intake,
    /// The queue has a home, or waits for one.
    pub(super) is_homed: bool,
    /// The two queues must know of each other, even without supply or demand.
    pub(super) needs_reports: bool,
    /// The home takes the peer's messages beyond its limits, unless their producers can be refused.
    pub(super) admits_all: bool,
    /// The home drops a new message whose content has a known duplicate id.
    pub(super) deduplicates: bool,
    /// Messages that are withheld now may go to the peer in a moment.
    pub(super) may_supply: bool,
    /// What this node tells the peer about the queue's home and loans.
    pub(super) report: OrderReport,
}

/// When messages go to the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Flow {
    /// On demand, or because of a drain.
    #[default]
    Usual,
    /// On demand, without a wait for local consumers.
    Direct,
    /// At once, whether or not the peer has demand.
    Pushed,
    /// Messages are held back for now. The message groups that the peer owns stay with it.
    Withheld,
    /// The peer gets no messages, and loses the message groups that it owns.
    Bypassed,
}

/// Which messages go to the peer, and how.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SendPolicy {
    pub(super) scope: Scope,
    /// If set, only messages with a lower sequence number are sent.
    pub(super) below: Option<Sequence>,
    pub(super) includes_delayed: bool,
    /// The messages must be consumed at the peer, or come back.
    pub(super) lends: bool,
}

/// Selects messages by the node that they came from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Scope {
    #[default]
    All,
    LentBy(BrokerId),
    /// Messages that this former home has lent, or that the local node has lent since the handover.
    Inherited(BrokerId),
    NotLentBy(BrokerId),
}

/// What happens to the peer's messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Intake {
    #[default]
    Usual,
    /// Lent messages ignore the queue's limits: what fills the queue may be waiting for them.
    Unlimited,
    /// The messages are returning to their lender, which takes them even while it drains.
    Returned,
    /// The queue takes no messages from the peer.
    Closed,
}

impl Restrictions {
    /// Returns whether the peer's messages get in although the queue is full.
    pub(super) fn ignores_limits(&self) -> bool {
        self.admits_all || matches!(self.intake, Intake::Unlimited | Intake::Returned)
    }
}

impl SendPolicy {
    /// Returns whether the message at `sequence` may be sent. `own` is this node.
    #[inline]
    pub(super) fn includes(
        &self,
        own: BrokerId,
        sequence: Sequence,
        origin: Option<&Origin>,
    ) -> bool {
        if self.below.is_some_and(|below| sequence >= below) {
            return false;
        }

        let lender = || Origin::lender(&origin?.route);
        match self.scope {
            Scope::All => true,
            Scope::LentBy(node) => lender() == Some(node),
            Scope::Inherited(former) => lender().is_some_and(|node| node == former || node == own),
            Scope::NotLentBy(node) => lender() != Some(node),
        }
    }
}

/// The latest report in each direction, with the id that the peer's queue had then.
#[derive(Debug, Default)]
pub(super) struct Reports {
    pub(super) heard: Option<(QueueId, OrderReport)>,
    sent: Option<(QueueId, OrderReport)>,
    pub(super) heard_usage: Usage,
    pub(super) sent_usage: Usage,
    pub(super) usage_sent_ms: u64,
    /// The ranges of borrowed messages that the home was last told of, and when.
    pub(super) sent_borrowed: Vec<(Sequence, Sequence)>,
    pub(super) borrowed_sent_ms: u64,
    /// The borrower's latest such list, until the home has acted on it.
    pub(super) heard_borrowed: Option<Vec<(Sequence, Sequence)>>,
}

impl Pairing {
    /// Returns the peer's latest report, unless the queue that sent it has been deleted.
    pub(super) fn latest_report(&self) -> Option<OrderReport> {
        self.reports
            .heard
            .filter(|(queue, _)| *queue == self.remote_id && self.remote_exists)
            .map(|(_, report)| report)
    }

    /// Returns a flag of the peer's latest report, or `false` if there is no report.
    pub(super) fn has_reported(&self, what: fn(OrderReport) -> bool) -> bool {
        self.latest_report().is_some_and(what)
    }

    /// Sends the report if it has changed. It must precede the visit's confirms, because a lender
    /// takes the latest report to cover all that is confirmed.
    pub(super) fn send_report(&mut self, env: &mut Env<'_>) {
        let target = self.remote_id;
        let report = self.restrictions.report;
        if self.is_node() && self.remote_exists && self.reports.sent != Some((target, report)) {
            self.reports.sent = Some((target, report));
            let frame = Frame::OrderStatus {
                source: env.id,
                target,
                report,
            };
            env.shared.outlets.send(Some(self.session.id), &frame);
        }
    }
}
