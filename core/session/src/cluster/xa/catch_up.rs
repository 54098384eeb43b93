//! Keeps a node that has lost its start records from counting as a witness.
//!
//! 1. Nodes a and b witness a start that c misses.
//! 2. Node b is restored from a backup, or is replaced by an empty node.
//! 3. Node a fails. Nodes b and c are a majority, and would take a join for a new branch.
//!
//! So b first copies the start records of the others. If too few answer, it waits until the lost
//! ones would have expired.
//!
//! A node cannot always tell that its disk was rolled back, so every run copies. Only one that knows
//! of a loss waits for the copy.

use super::call::XaCall;
use super::majority::counted_others;
use super::start_records::{StartRecords, lost_period_ms};
use super::wire::{PageId, Request, Response};
use bytes::Bytes;
use packhorse_catalog::{Kind, Mode, hex, stable_hash};
use packhorse_engine::context::Context;
use packhorse_engine::gather::Gather;
use packhorse_engine::mail::{CallError, Service};
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedSet};
use packhorse_store::MetaKind;

/// The token of the calls and the timer, which no search has.
pub(super) const TOKEN: u64 = u64::MAX;
/// The key of the stored [`CatchUp::repaired`].
pub(super) const KEY: &[u8] = b"repaired";
/// Precedes the name of an abandoned node in the name of a [`Kind::Node`] record.
const ABANDONED: &str = "abandoned:";
const CALL_TIMEOUT_MS: u64 = 3_000;
const RETRY_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct CatchUp {
    is_witness: bool,
    /// The last result of [`find_loss`] for which this node has caught up.
    repaired: Option<u64>,
    /// When the lost start records would have expired, in monotonic milliseconds.
    deadline_ms: Option<u64>,
    calls: Gather<XaCall>,
    /// The nodes that have sent all their start records.
    finished: SortedSet<BrokerId>,
}

/// Returns a number that identifies this node's latest restore, or its entry in place of a lost
/// node. `entered` is the generation of its membership.
fn find_loss(cx: &Context, entered: u64) -> Option<u64> {
    let state = cx.catalog.state();
    let own_name = cx.config.broker_name.as_str();
    let backup = cx.network.restore.backup.as_deref();

    let has_same_name = state
        .members()
        .any(|(node, name)| name == own_name && node != cx.storage.broker_id());
    let follows_abandoned = state.list(Kind::Node, ABANDONED).any(|(name, record)| {
        record.generation < entered || name.strip_prefix(ABANDONED) == Some(own_name)
    });

    let has_loss = backup.is_some() || has_same_name || follows_abandoned;
    has_loss.then(|| stable_hash(&(backup, entered).encode()))
}

impl CatchUp {
    fn ask(&mut self, cx: &mut Context, node: BrokerId, after: Option<PageId>) {
        let call = XaCall {
            request: Request::Starts { after },
            timeout_ms: CALL_TIMEOUT_MS,
        };
        self.calls.ask(cx, TOKEN, node, &call);
    }

    /// Returns whether every majority includes a node whose start records were copied.
    fn has_copied_enough(&self, cx: &Context) -> bool {
        let missing = counted_others(cx)
            .filter(|node| !self.finished.contains(node))
            .count();
        missing == 0 || 2 * (missing + 1) <= counted_others(cx).count() + 1
    }

    pub(super) fn recover(&mut self, value: &[u8]) {
        self.repaired = u64::decode(value).ok();
    }

    /// Returns whether this node counts towards a majority of witnesses.
    pub(super) fn check_witness(&mut self, cx: &mut Context) -> bool {
        if !self.is_witness {
            self.update(cx);
        }
        self.is_witness
    }

    /// Begins, continues or ends the copying.
    pub(super) fn update(&mut self, cx: &mut Context) {
        if cx.mode() != Mode::Log {
            self.is_witness = true;
            return;
        }

        // Only the catalog tells an empty node whether it replaces another.
        let Some(member) = cx.catalog.get(Kind::Node, &hex(cx.storage.broker_id())) else {
            self.is_witness = false;
            return;
        };
        let loss = find_loss(cx, member.generation);

        for (node, member) in cx.members.clone().others.iter() {
            let is_asked = self.finished.contains(node) || self.calls.awaited().contains(node);
            if member.path.is_some() && !is_asked {
                self.ask(cx, *node, None);
            }
        }

        self.is_witness = loss.is_none() || loss == self.repaired;
        if self.is_witness {
            return;
        }

        let now_ms = cx.now.mono_ms();
        let deadline_ms = *self.deadline_ms.get_or_insert(now_ms + lost_period_ms(cx));

        // The members in a restored catalog may be outdated.
        if (cx.is_current() && self.has_copied_enough(cx)) || now_ms >= deadline_ms {
            self.deadline_ms = None;
            self.repaired = loss;
            self.is_witness = true;
            cx.storage.set_meta(
                MetaKind::BranchStarts,
                KEY.to_vec(),
                loss.map(|loss| loss.encode()),
            );
            return cx.set_timer(Service::Transactions, TOKEN, None);
        }

        cx.set_timer(Service::Transactions, TOKEN, Some(now_ms + RETRY_MS));
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        start_records: &mut StartRecords,
        from: BrokerId,
        result: &Result<Bytes, CallError>,
    ) {
        let Some(Response::Starts(pages)) = self.calls.accept(from, result) else {
            return;
        };

        if let Some(last) = pages.last() {
            self.ask(cx, from, Some(last.id()));
            start_records.merge(cx, pages);
        } else {
            self.finished.insert(from);
            self.update(cx);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_calls_and_the_stored_value_keep_their_encoding() {
        let after = Some(PageId {
            node: BrokerId([b'n'; 16]),
            number: 3,
        });
        assert_eq!(
            Request::Starts { after }.encode(),
            b"\x08\x01nnnnnnnnnnnnnnnn\0\0\0\0\0\0\0\x03"
        );
        assert_eq!(Response::Starts(Vec::new()).encode(), b"\x07\0\0\0\0");

        let mut catch_up = CatchUp::default();
        catch_up.recover(b"\0\0\0\0\0\0\0\x05");
        assert_eq!(catch_up.repaired, Some(5));
    }
}
