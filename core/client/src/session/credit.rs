//! A consumer's link credit: prefetch in messages and bytes, explicit requests and drains.

use super::ConsumerOptions;
use super::context::Context;
use super::inbox::Inbox;
use packhorse_amqp10::engine::{Connection, LinkId};

/// The most credit that is issued. It keeps differences between wrapping delivery-counts
/// unambiguous.
const MAX_CREDIT: u32 = 1 << 30;
/// Artemis ignores a drain that arrives just after it has answered the previous one, so other
/// brokers are asked again.
const DRAIN_REPEAT_MS: u64 = 250;

#[derive(Default)]
pub(super) struct Credit {
    /// Messages that the application has asked for explicitly, and that have not begun to arrive.
    pub(super) requested: u32,
    /// The highest delivery-count that the broker was ever allowed. Lowered credit may still be in
    /// use up to there.
    limit: u32,
    /// When to repeat the drain if it is still unanswered.
    pub(super) repeat_ms: Option<u64>,
}

impl Credit {
    /// Returns how many messages may be buffered or in flight.
    pub(super) fn window(options: &ConsumerOptions, inbox: &Inbox) -> u32 {
        let by_size =
            (options.prefetch_bytes / inbox.mean_bytes().max(1)).clamp(1, MAX_CREDIT as usize);
        options.prefetch.min(by_size as u32)
    }

    /// Returns the credit to issue in place of `current`, if a change is due.
    pub(super) fn due(
        &self,
        current: u32,
        options: &ConsumerOptions,
        inbox: &Inbox,
    ) -> Option<u32> {
        let window = Credit::window(options, inbox);
        let held = inbox.len() as u32 + u32::from(inbox.arriving().is_some());

        let wanted = if inbox.bytes() >= options.prefetch_bytes {
            0
        } else if window == 0 {
            // Without prefetch, only the application's explicit requests get credit.
            self.requested.min(MAX_CREDIT)
        } else if current + held <= window / 2 || current / 4 > window {
            // Half of the window is free, or larger messages have shrunk it far below the credit.
            window.saturating_sub(held)
        } else {
            current
        };

        if wanted == current {
            None
        } else {
            Some(wanted)
        }
    }

    /// Sets the link's credit. Lowering it leaves the outstanding count unchanged, because the
    /// broker may already have used the old credit.
    pub(super) fn grant(&mut self, engine: &mut Connection, link: LinkId, credit: u32) {
        self.set_outstanding(engine, link, credit.max(self.outstanding(engine, link)));
        let _ = engine.grant(link, credit);
    }

    /// Asks the broker to use up or return all outstanding credit.
    pub(super) fn drain(&mut self, cx: &mut Context, link: LinkId) {
        let credit = self.outstanding(cx.engine(), link);
        if credit > 0 && !cx.engine().draining(link) {
            self.grant(cx.engine(), link, credit);
            self.send_drain(cx, link);
        }
    }

    pub(super) fn repeat_drain_if_due(&mut self, cx: &mut Context, link: LinkId) {
        let is_due = self
            .repeat_ms
            .take_if(|at_ms| *at_ms <= cx.now_ms)
            .is_some();
        if is_due && cx.engine().draining(link) {
            self.send_drain(cx, link);
        }
    }

    fn send_drain(&mut self, cx: &mut Context, link: LinkId) {
        let _ = cx.engine().drain(link);
        self.repeat_ms = if cx.is_packhorse() {
            None
        } else {
            Some(cx.now_ms + DRAIN_REPEAT_MS)
        };
    }

    /// Returns how many more deliveries may arrive.
    pub(super) fn outstanding(&self, engine: &Connection, link: LinkId) -> u32 {
        let Some(count) = engine.delivery_count(link) else {
            return 0;
        };
        // Delivery-counts wrap around.
        self.limit.wrapping_sub(count).cast_signed().max(0) as u32
    }

    pub(super) fn set_outstanding(&mut self, engine: &Connection, link: LinkId, credit: u32) {
        let count = engine.delivery_count(link).unwrap_or(0);
        self.limit = count.wrapping_add(credit);
    }
}
