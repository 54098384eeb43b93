//! Checks what browsers saw. A browser shows a queue's messages without consuming them, each at
//! most once (I4) and in queue order (I5). Each message that it shows must have been sent and not
//! refused, must have its original body, and must not be known to be gone before the browser
//! attached (I2).

use super::atomic::Atomic;
use super::judge::Case;
use super::messages::{Answer, End, Place, Receipt};
use super::operators::Reached;
use super::order::maybe_late;
use super::record::Record;
use crate::event::MessageId;
use crate::report::{Invariant, Report};
use packhorse_model::SortedMap;

/// A browsing link.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Browser {
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) queue: u32,
    pub(crate) file: u32,
}

/// A message shown to a browser.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Browsed {
    pub(crate) message: MessageId,
    pub(crate) consumer: u32,
    pub(crate) at: u64,
    pub(crate) place: Place,
    pub(crate) crc_ok: bool,
}

/// Checks every message that was shown to a browser.
pub(super) fn judge(record: &Record, atomic: &mut Atomic, report: &mut Report) {
    report.count_checked(Invariant::Phantom, record.browsed.len() as u64);

    // The highest message shown so far, by browser, producer, destination queue and priority.
    let mut highest: SortedMap<(u32, u32, u32, u8), Browsed> = SortedMap::new();
    let mut receipts = Vec::new();
    let mut reach = Vec::new();
    let mut by_message: SortedMap<(u32, MessageId), Browsed> = SortedMap::new();
    for browsed in &record.browsed {
        let browser = &record.browsers[&browsed.consumer];
        let mut add = |before: &[(&'static str, Place)], invariant, sentence| {
            let events = [
                before,
                &[("browser", browser.place), ("shown", browsed.place)],
            ]
            .concat();
            record.violation(
                report,
                invariant,
                Some(browsed.message),
                Some(browser.queue),
                &events,
                sentence,
            );
        };
        let Some(sent) = record.messages.sent(browsed.message) else {
            add(
                &[],
                Invariant::Phantom,
                "shown to a browser, but never sent",
            );
            continue;
        };

        let slack = record.options.slack_ns;
        record.messages.collect(sent.seen, &mut receipts);
        record.operations.reach(sent, slack, &mut reach);
        let reached_in_time =
            |reached: &Reached| reached.queue == browser.queue && reached.at <= browsed.at + slack;
        let earlier_confirmed_ack = || {
            let answered =
                |receipt: &&Receipt| receipt.end == End::Acknowledged && receipt.is_confirmed();
            receipts
                .iter()
                .filter(answered)
                .find(|receipt| receipt.confirm_at + slack < browser.at)
        };
        let case = Case {
            id: browsed.message,
            sent,
            receipts: &receipts,
            misrouted: false,
            reach: &reach,
            removers: &[],
            letters: &[],
        };
        atomic.check_visible(record, &case, browsed.at, browsed.place, "shown");

        // A message that an in-doubt branch acknowledged must be hidden.
        let hidden = receipts
            .iter()
            .find(|receipt| is_held_in_doubt(record, receipt, browser, browsed));
        if let Some(receipt) = hidden {
            let events = [
                ("acknowledged", receipt.end_place),
                ("shown", browsed.place),
            ];
            let what = "shown to a browser although the branch that acknowledged it is in doubt";
            atomic.defer_violation(receipt.tx, Invariant::Prepared, &case, &events, what);
        }

        let sent_place = ("sent", sent.place);
        if sent.answer == Answer::Refused {
            let events = [sent_place, ("refused", sent.answer_place)];
            add(
                &events,
                Invariant::Phantom,
                "shown to a browser although the send was refused",
            );
        } else if !browsed.crc_ok {
            let what = "shown to a browser with a different body than was sent";
            add(&[sent_place], Invariant::Phantom, what);
        } else if !reach.iter().any(reached_in_time) {
            let what = "shown to a browser of a queue that it was neither sent nor moved to";
            add(&[sent_place], Invariant::Phantom, what);
        } else if let Some(receipt) = earlier_confirmed_ack() {
            let events = [
                sent_place,
                ("acknowledged", receipt.end_place),
                ("confirmed", receipt.confirm_place),
            ];
            let what = "shown to a browser that attached after its acknowledgement was confirmed";
            add(&events, Invariant::Phantom, what);
        }
        if let Some(first) = by_message.insert((browsed.consumer, browsed.message), *browsed) {
            let events = [sent_place, ("shown", first.place)];
            add(
                &events,
                Invariant::SilentDuplicate,
                "shown twice to the same browser",
            );
            continue;
        }
        if sent.in_tx() || sent.delayed || !record.operations.keeps_order(browser.queue, sent.queue)
        {
            continue;
        }

        // A message that a consumer held during one move, and then released, can have been moved
        // after later messages.
        let was_away = |receipt: &Receipt| receipt.from <= browsed.at.saturating_add(slack);
        if browser.queue != sent.queue && receipts.iter().any(was_away) {
            continue;
        }

        let key = (
            browsed.consumer,
            browsed.message.producer,
            sent.queue,
            sent.priority,
        );
        match highest.get(&key) {
            Some(before) if before.message.sequence > browsed.message.sequence => {
                if maybe_late(record, sent) {
                    continue;
                }

                let events = [sent_place, ("overtaken by", before.place)];
                let what = "shown to a browser after a later message of the same producer";
                add(&events, Invariant::Order, what);
            }
            _ => {
                highest.insert(key, *browsed);
            }
        }
    }
}

/// Returns whether a branch had acknowledged this delivery before the browser attached, and stayed
/// in doubt until the message was shown.
fn is_held_in_doubt(
    record: &Record,
    receipt: &Receipt,
    browser: &Browser,
    browsed: &Browsed,
) -> bool {
    let Some(branch) = record.transactions.get(receipt.tx) else {
        return false;
    };
    let slack = record.options.slack_ns;
    receipt.end_at + slack < browser.at
        && branch.in_doubt(browser.at, slack)
        && branch.undecided(browsed.at, slack)
        && !record.may_have_purged_work(branch, receipt.queue, receipt.end_at, browsed.at)
}
