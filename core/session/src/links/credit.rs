//! How much credit a producer gets, given its message sizes, its queue's limits and the store's
//! back-pressure.
//!
//! `credit` is always the peer's unused credit, and a returned value replaces it.
//!
//! A full queue grants extra credit beyond its limit, so that an open transaction
//! can finish sending and end.

use super::{Broker, Producer, TxnWork};
use packhorse_engine::config::Config;
use packhorse_engine::mail::{Claim, ExtraCredit, Request};
use packhorse_engine::outbox::CREDIT_TAG;

/// The extra credit for a transaction that has already failed. The peer learns of the failure only
/// when it commits, so it needs credit to get that far.
const FAILED_TXN_CREDIT: u64 = 256;
const NO_BRIDGE: u32 = u32::MAX;

#[derive(Debug)]
pub(super) struct CreditPolicy {
    /// Moving average of the message size.
    mean_bytes: u64,
    /// Size of the latest message. It starts at `u64::MAX`, so that a queue with a byte limit
    /// grants only one credit until a real size is known.
    last_bytes: u64,
    /// The most credit that the queue allowed when it last answered.
    share: u64,
    /// Set while a request for capacity is unanswered: the credit that the link had when it asked,
    /// plus any extra credit since.
    asked_with: Option<u32>,
    /// Whether the queue counts this link among its producers.
    registered: bool,
    /// The most credit that a bridge wants, or [`NO_BRIDGE`].
    pub(super) window: u32,
}

impl CreditPolicy {
    pub(super) fn new(bridges: bool) -> CreditPolicy {
        let window = if bridges { 0 } else { NO_BRIDGE };
        CreditPolicy {
            mean_bytes: 1024,
            last_bytes: u64::MAX,
            share: u64::MAX,
            asked_with: None,
            registered: false,
            window,
        }
    }

    pub(super) fn bridges(&self) -> bool {
        self.window != NO_BRIDGE
    }

    #[inline]
    pub(super) fn observe(&mut self, bytes: u64) {
        self.mean_bytes = (self.mean_bytes * 15 + bytes) / 16;
        self.last_bytes = bytes;
    }

    /// Returns the credit that the link should have.
    #[inline]
    fn target(&self, config: &Config) -> u32 {
        let by_size = config.link_credit_bytes / self.mean_bytes.max(1);
        by_size
            .clamp(1, u64::from(config.link_credit_max))
            .min(self.share)
            .min(self.window.into()) as u32
    }

    /// Returns a cautious estimate of the size of the next messages.
    fn expected_bytes(&self) -> u64 {
        self.mean_bytes.max(self.last_bytes).max(1)
    }
}

impl Producer {
    /// Tops the credit up when half is used, and reduces it when messages have become much larger.
    #[inline]
    pub(super) fn renew(&mut self, broker: &mut Broker<'_>, credit: u32) -> Option<u32> {
        let target = self.credit.target(broker.config());
        let pressure = broker.cx.storage.pressure();
        let is_near_target = credit > target / 2 && credit / 2 <= target;
        if (is_near_target && !pressure.low_space) || self.credit.window == 0 {
            return None;
        }

        if pressure.withholds_credit || pressure.low_space {
            broker.links.starved.insert(self.link);
            // A full disk also revokes the credit that the peer still has.
            let revokes = pressure.low_space && credit > 0;
            return if revokes { Some(0) } else { None };
        }

        if broker
            .cx
            .outbox
            .pending_answers()
            .awaits(self.link, CREDIT_TAG)
        {
            return None;
        }
        if self.route.limited {
            self.ask_queue(broker, credit);
            return None;
        }
        Some(target)
    }

    /// Asks a queue with limits for the link's share of its capacity, unless an answer is
    /// outstanding.
    fn ask_queue(&mut self, broker: &mut Broker<'_>, credit: u32) {
        let awaits_answer = self.credit.asked_with.is_some();
        if !awaits_answer {
            self.credit.asked_with = Some(credit);
            self.credit.registered = true;
            let mean_bytes = self.credit.expected_bytes();
            let bridges = self.credit.bridges();
            broker.request(
                self.route.queue,
                Request::Capacity(Claim {
                    from: self.link,
                    mean_bytes,
                    bridges,
                }),
            );
        }
    }

    /// Handles the queue's answer to [`Producer::ask_queue`], and returns the peer's new credit.
    pub(super) fn on_capacity(
        &mut self,
        broker: &mut Broker<'_>,
        credit: u32,
        share: u64,
    ) -> Option<u32> {
        // The queue has not counted the messages that arrived after the link asked.
        let uncounted = self.credit.asked_with.take()?.saturating_sub(credit);
        self.credit.share = share;
        let granted = self
            .credit
            .target(broker.config())
            .saturating_sub(uncounted);
        // The grant may already be due for renewal, or the store may revoke it.
        self.renew(broker, granted).or(Some(granted))
    }

    /// Takes extra credit if the link has no credit and a transaction of its connection needs some
    /// in order to end.
    #[cold]
    pub(super) fn on_extra_credit(
        &mut self,
        broker: &Broker<'_>,
        txns: &TxnWork,
        credit: u32,
        offer: &ExtraCredit,
    ) -> Option<u32> {
        let asked_with = self.credit.asked_with?;
        let pressure = broker.cx.storage.pressure();
        if credit > 0 || pressure.withholds_credit || pressure.low_space {
            return None;
        }

        self.credit.share = if txns.works_in_any(&offer.failed) {
            FAILED_TXN_CREDIT
        } else if txns.may_deadlock(offer.work) || txns.works_in_any(&offer.fillers) {
            let by_size = offer
                .bytes
                .map(|bytes| bytes / self.credit.expected_bytes());
            let fitting = offer.messages.into_iter().chain(by_size).min();
            // Grant one message even if none fits. It shows the queue which transaction is waiting.
            fitting.unwrap_or(u64::MAX).max(1)
        } else {
            return None;
        };

        let granted = self.credit.target(broker.config());
        self.credit.asked_with = Some(asked_with.saturating_add(granted));
        Some(granted)
    }

    /// Adapts the credit after the queue's settings have changed. A queue with limits is asked for
    /// a share, and one without gets the link's share back.
    pub(super) fn on_route_changed(&mut self, broker: &mut Broker<'_>, credit: u32) -> Option<u32> {
        if self.route.limited {
            self.ask_queue(broker, credit);
            return None;
        }
        self.release_credit(broker);
        self.renew(broker, credit)
    }

    /// Stops waiting for the store, and gives up the link's share of the queue.
    pub(super) fn release_credit(&mut self, broker: &mut Broker<'_>) {
        broker.links.starved.remove(&self.link);
        if self.credit.registered {
            broker.request(self.route.queue, Request::CloseProducer { from: self.link });
        }

        let CreditPolicy {
            mean_bytes, window, ..
        } = self.credit;
        self.credit = CreditPolicy {
            mean_bytes,
            window,
            ..CreditPolicy::new(self.credit.bridges())
        };
    }
}
