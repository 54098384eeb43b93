//! Lets the other nodes go on at once when this one shuts down or is removed. It gives up its
//! homes and borrowed messages, and then its lease, claims and vote. Its sessions stay open
//! until the log is closed.
//!
//! A shutdown closes the log in bounded time. A removed node does not return, so it keeps the log
//! open for as long as the others need its vote.

use crate::lanes::HOMES_MS;
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Body, ClusterMail, DefinitionsMail, LanesMail};
use packhorse_model::ShardId;

/// How long the log has to record the node's holdings and its stop, and to find another leader.
const LOG_MS: u64 = 2_000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum HandOver {
    #[default]
    NotBegun,
    AwaitingShards {
        /// The number of shards that have yet to answer.
        shards: u16,
        deadline_ms: u64,
    },
    LeavingLog {
        deadline_ms: u64,
    },
}

impl HandOver {
    /// Begins the hand-over, unless it has begun or there is no log.
    pub(super) fn begin(&mut self, cx: &mut Context) {
        if matches!(self, HandOver::NotBegun) && cx.log.is_open() {
            cx.outbox.send_to_all(|| Body::Lanes(LanesMail::Stopping));
            *self = HandOver::AwaitingShards {
                shards: cx.config.shards,
                deadline_ms: cx.now.mono_ms() + 2 * HOMES_MS,
            };
        }
    }

    pub(super) fn on_shard_finished(&mut self) {
        if let HandOver::AwaitingShards { shards, .. } = self {
            *shards -= 1;
        }
    }

    /// Takes the next step if it is due. Returns the deadline of the present one.
    pub(super) fn update(&mut self, cx: &mut Context) -> Option<u64> {
        if !cx.log.is_open() {
            return None;
        }

        let now_ms = cx.now.mono_ms();
        match *self {
            HandOver::NotBegun => None,
            HandOver::AwaitingShards {
                shards,
                deadline_ms,
            } => {
                if shards > 0 && now_ms < deadline_ms && cx.log.status().has_majority {
                    return Some(deadline_ms);
                }

                let deadline_ms = now_ms + LOG_MS;
                *self = HandOver::LeavingLog { deadline_ms };
                let last_shard = ShardId(cx.config.shards - 1);
                cx.outbox
                    .send(last_shard, DefinitionsMail::ListHoldings(Vec::new()).into());
                Some(deadline_ms)
            }
            HandOver::LeavingLog { deadline_ms } if now_ms < deadline_ms => Some(deadline_ms),
            HandOver::LeavingLog { .. } if cx.log.must_stay() => None,
            HandOver::LeavingLog { .. } => {
                cx.log.close();
                cx.outbox.post(ClusterMail::Wake.into());
                None
            }
        }
    }
}
