//! Combines the answers of several queues into one answer for the producer.
//!
//! A message can be routed to several queues, each of which may delay its confirm. After the last
//! answer, the producer gets a confirm or the first error.

use crate::error::Error;
use crate::mail::{Answer, LinkRef, ProducerSignal};
use packhorse_model::SortedMap;

/// The tag with which a producer asks its target queues for capacity before it gets new credit. No
/// front end gives this tag to a message.
pub const CREDIT_TAG: u64 = u64::MAX - 1;

/// The answers to one message so far.
#[derive(Debug, Default)]
struct MessageAnswers {
    /// The number of answers that have not arrived.
    missing: usize,
    /// The first rejection, if any queue has rejected the message.
    error: Option<Box<Error>>,
}

/// The messages that wait for several answers, by link and tag.
#[derive(Debug, Default)]
pub struct PendingAnswers(SortedMap<(LinkRef, u64), MessageAnswers>);

impl PendingAnswers {
    /// Counts the waiting messages, for leak checks.
    pub fn table_size(&self) -> usize {
        self.0.len()
    }

    /// Adds `answers` to the number of answers that the message with this tag waits for.
    pub fn expect(&mut self, link: LinkRef, tag: u64, answers: usize) {
        self.0.entry((link, tag)).or_default().missing += answers;
    }

    /// Returns whether the message with this tag still waits for an answer.
    #[inline]
    pub fn awaits(&self, link: LinkRef, tag: u64) -> bool {
        !self.0.is_empty() && self.0.contains_key(&(link, tag))
    }

    /// Returns whether an answer must pass through [`PendingAnswers::combine`].
    #[inline]
    pub fn concerns(&self, link: LinkRef, answer: &Answer) -> bool {
        if self.0.is_empty() {
            return false;
        }
        match *answer {
            Answer::Confirmed { first, last } => {
                self.0.range((link, first)..=(link, last)).next().is_some()
            }
            Answer::Rejected { tag, .. } => self.awaits(link, tag),
            _ => false,
        }
    }

    /// Counts a queue's answer, which may cover several tags. Returns the final answers for the
    /// messages that wait for no other queue.
    pub fn combine(&mut self, link: LinkRef, answer: Answer) -> Vec<Answer> {
        match answer {
            Answer::Confirmed { first, last } => (first..=last)
                .filter_map(|tag| self.count_one(link, tag, None))
                .collect(),
            Answer::Rejected { tag, error } => {
                Vec::from_iter(self.count_one(link, tag, Some(error.into())))
            }
            other => vec![other],
        }
    }

    /// Counts one queue's answer. Returns the combined answer if that was the last.
    fn count_one(&mut self, link: LinkRef, tag: u64, error: Option<Box<Error>>) -> Option<Answer> {
        if let Some(pending) = self.0.get_mut(&(link, tag))
            && pending.missing > 1
        {
            pending.missing -= 1;
            pending.error = pending.error.take().or(error);
            return None;
        }

        let earlier = self
            .0
            .remove(&(link, tag))
            .and_then(|pending| pending.error);
        if tag == CREDIT_TAG {
            // All targets have answered the request for capacity, so the producer checks its credit
            // again.
            return Some(Answer::Producer(ProducerSignal::StoreChanged));
        }
        Some(match earlier.or(error) {
            Some(error) => Answer::Rejected { tag, error: *error },
            None => Answer::confirmed(tag),
        })
    }
}
