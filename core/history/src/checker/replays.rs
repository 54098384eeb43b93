//! Checks the part of I16 that concerns replays: each makes exactly one copy of every message that
//! was acknowledged before it began, and none of a message that was never acknowledged.

use super::deadlines::may_be_gone;
use super::judge::Case;
use super::messages::Place;
use super::outcomes::may_be_acknowledged;
use super::record::Record;
use super::transactions::Moment;
use crate::event::MessageId;
use crate::report::{Invariant, Report};
use packhorse_model::SortedMap;

#[derive(Debug)]
struct Replay {
    source: u32,
    is_partial: bool,
    start: Moment,
    /// The number of copies that the broker has reported at the end.
    reported: Option<u64>,
    /// When it has reported them.
    end: u64,
    copies: SortedMap<MessageId, Vec<Place>>,
}

impl Replay {
    fn owes_copy(&self, record: &Record, case: &Case<'_>) -> bool {
        let is_complete = self.reported.is_some() && !self.is_partial;
        let is_retained = case.sent.persistent
            && case.sent.damaged_at.is_none()
            && !may_be_gone(record, case, self.end);
        let began_at = self.start.at.saturating_sub(record.options.slack_ns);
        let had_left = case.receipts.iter().any(|receipt| {
            receipt.queue == self.source && receipt.is_confirmed() && receipt.confirm_at < began_at
        });

        is_complete && is_retained && had_left
    }
}

/// The replays of a run, by their targets.
#[derive(Debug, Default)]
pub(crate) struct Replays(SortedMap<String, Replay>);

impl Replays {
    pub(crate) fn begin(
        &mut self,
        source: u32,
        target: &str,
        is_partial: bool,
        start: Moment,
    ) -> Result<(), String> {
        let replay = Replay {
            source,
            is_partial,
            start,
            reported: None,
            end: start.at,
            copies: SortedMap::new(),
        };
        if self.0.insert(target.to_owned(), replay).is_some() {
            return Err(format!("two replays have the target {target}"));
        }

        Ok(())
    }

    pub(crate) fn add_copy(
        &mut self,
        target: &str,
        message: MessageId,
        place: Place,
    ) -> Result<(), String> {
        self.find(target)?
            .copies
            .entry(message)
            .or_default()
            .push(place);
        Ok(())
    }

    pub(crate) fn complete(&mut self, target: &str, messages: u64, at: u64) -> Result<(), String> {
        let replay = self.find(target)?;
        replay.reported = Some(messages);
        replay.end = at;
        Ok(())
    }

    fn find(&mut self, target: &str) -> Result<&mut Replay, String> {
        self.0
            .get_mut(target)
            .ok_or_else(|| format!("no replay has the target {target}"))
    }
}

/// Checks the copies that each replay has made of one message.
pub(super) fn judge_message(record: &Record, case: &Case<'_>, report: &mut Report) {
    for (target, replay) in &record.replays.0 {
        let copies = replay.copies.get(&case.id).map_or(&[][..], Vec::as_slice);
        if copies.is_empty() && !replay.owes_copy(record, case) {
            continue;
        }

        report.count_checked(Invariant::Outcome, 1);
        let what = match copies.len() {
            0 => format!("acknowledged before the replay to {target}, which made no copy"),
            1 if may_be_acknowledged(record, case, replay.source) => continue,
            1 => format!("replayed to {target}, but never acknowledged in the replay's queue"),
            count => format!("one replay made {count} copies in {target}"),
        };

        let mut events = vec![("sent", case.sent.place), ("replay", replay.start.place)];
        events.extend(copies.iter().map(|place| ("copy", *place)));
        case.violates(record, report, Invariant::Outcome, &events, &what);
    }
}

/// Checks that each replay has reported as many copies as it has made.
pub(super) fn judge_totals(record: &Record, report: &mut Report) {
    for (target, replay) in &record.replays.0 {
        let Some(reported) = replay.reported else {
            continue;
        };

        // A copy that the harness has damaged cannot be identified.
        let sent = record
            .messages
            .producers
            .iter()
            .flat_map(|producer| &producer.sent);
        let damaged = sent.filter(|sent| sent.damaged_at.is_some()).count() as u64;
        let found = replay.copies.len() as u64;
        if (found..=found + damaged).contains(&reported) {
            continue;
        }

        let what =
            format!("the replay to {target} reported {reported} messages, and copied {found}");
        let events = [("replay", replay.start.place)];
        record.violation(
            report,
            Invariant::Outcome,
            None,
            Some(replay.source),
            &events,
            &what,
        );
    }
}
