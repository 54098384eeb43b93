//! Keeps a first node that has lost its disk from routing without its cluster's subscriptions and
//! bindings. Until that cluster calls, the node cannot tell that it is not new.

use super::has_other_members;
use packhorse_catalog::REQUEST_TIMEOUT_MS;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{ClusterMail, RoutingHold};

/// How long messages wait for a seed after a restart, or after a founding that came late.
const LATE_CALL_MS: u64 = 3_000;

const UNREACHED_ALARM: &str = "this node began with an empty disk and has reached no other node of cluster.join. \
    They may have subscriptions and bindings, so it refuses messages for topics and exchanges; start one of them, or \
    remove them from that setting";

/// What a sole founder knows of an older cluster. Times are in monotonic milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FormerCluster {
    #[default]
    None,
    MayCall {
        until_ms: u64,
    },
    /// Nobody has called in time, but the settings name other nodes.
    IsUnreached,
    MayAdmit {
        until_ms: u64,
    },
    HasNotAdmitted,
}

impl FormerCluster {
    pub(super) fn await_call(&mut self, cx: &mut Context, until_ms: u64) {
        self.change(cx, Self::MayCall { until_ms });
    }

    pub(super) fn on_call(&mut self, cx: &mut Context) {
        if matches!(self, Self::None | Self::MayCall { .. } | Self::IsUnreached) {
            let until_ms = cx.now.mono_ms() + REQUEST_TIMEOUT_MS;
            self.change(cx, Self::MayAdmit { until_ms });
        }
    }

    /// Ends a wait once this node has peers or the time is up. Otherwise returns that time.
    /// While the node `awaits_seeds`, a wait ends in refusals.
    pub(super) fn update(&mut self, cx: &mut Context, awaits_seeds: bool) -> Option<u64> {
        if *self != Self::None && has_other_members(cx) {
            self.change(cx, Self::None);
        }

        match *self {
            Self::None if awaits_seeds => self.await_call(cx, cx.now.mono_ms() + LATE_CALL_MS),
            Self::IsUnreached if !awaits_seeds => self.change(cx, Self::None),
            _ => {}
        }

        let (until_ms, next) = match *self {
            Self::MayCall { until_ms } if awaits_seeds => (until_ms, Self::IsUnreached),
            Self::MayCall { until_ms } => (until_ms, Self::None),
            Self::MayAdmit { until_ms } => (until_ms, Self::HasNotAdmitted),
            Self::None | Self::IsUnreached | Self::HasNotAdmitted => return None,
        };
        if cx.now.mono_ms() < until_ms {
            return Some(until_ms);
        }

        self.change(cx, next);
        None
    }

    fn change(&mut self, cx: &mut Context, next: Self) {
        let mut alarm = None;
        if next == Self::IsUnreached {
            cx.outbox.warn(UNREACHED_ALARM.into());
            alarm = Some(UNREACHED_ALARM.into());
        }
        cx.outbox
            .post(ClusterMail::Alarm("not-joined", alarm).into());

        *self = next;
        cx.share_routing_hold(match next {
            Self::None => None,
            Self::MayCall { .. } | Self::MayAdmit { .. } => Some(RoutingHold::Waiting),
            Self::IsUnreached | Self::HasNotAdmitted => Some(RoutingHold::Refusing),
        });
    }
}
