//! Keeps a first node that has lost its disk from routing without its cluster's subscriptions and
//! bindings. Until that cluster calls, the node cannot tell that it is not new.

use super::has_other_members;
use packhorse_catalog::REQUEST_TIMEOUT_MS;
use packhorse_engine::context::Context;
use packhorse_engine::mail::RoutingHold;

/// What a sole founder knows of an older cluster. Times are in monotonic milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum FormerCluster {
    #[default]
    None,
    MayCall {
        until_ms: u64,
    },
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
        if matches!(self, Self::None | Self::MayCall { .. }) {
            let until_ms = cx.now.mono_ms() + REQUEST_TIMEOUT_MS;
            self.change(cx, Self::MayAdmit { until_ms });
        }
    }

    /// Ends a wait once this node has peers or the time is up. Otherwise returns that time.
    pub(super) fn update(&mut self, cx: &mut Context) -> Option<u64> {
        if *self != Self::None && has_other_members(cx) {
            self.change(cx, Self::None);
        }

        let (until_ms, next) = match *self {
            Self::MayCall { until_ms } => (until_ms, Self::None),
            Self::MayAdmit { until_ms } => (until_ms, Self::HasNotAdmitted),
            Self::None | Self::HasNotAdmitted => return None,
        };
        if cx.now.mono_ms() < until_ms {
            return Some(until_ms);
        }

        self.change(cx, next);
        None
    }

    fn change(&mut self, cx: &mut Context, next: Self) {
        *self = next;
        cx.share_routing_hold(match next {
            Self::None => None,
            Self::MayCall { .. } | Self::MayAdmit { .. } => Some(RoutingHold::Waiting),
            Self::HasNotAdmitted => Some(RoutingHold::Refusing),
        });
    }
}
