//! Selects retained messages by when and how they left, and by their content.

use crate::messages::filter::{Conditions, Filter, keyword};
use crate::node::wall_ms;
use crate::problem::Problem;
use crate::request::Parameters;
use crate::values::{format_time, parse_time};
use packhorse_broker::{DiscardReason, RetainedRange, RetainedReport};

/// The outcomes that are not discards.
const OUTCOMES: [&str; 4] = ["acknowledged", "dead-lettered", "moved", "forwarded"];

/// A selection as users write it. A message must meet all conditions.
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(super) struct RetainedConditions {
    /// Only messages that left the queue at this time or later, such as `1h` or `2026-03-01 14:30`. UTC unless it names a zone.
    pub(super) since: Option<String>,
    /// Only messages that left the queue at this time or earlier.
    pub(super) until: Option<String>,
    /// Comma-separated outcomes, such as `acknowledged` or `purged`.
    pub(super) outcome: Option<String>,
    /// A JMS selector.
    pub(super) selector: Option<String>,
    /// Text that the body contains, in any case.
    pub(super) search: Option<String>,
}

impl RetainedConditions {
    const NAMES: [&str; 5] = ["since", "until", "outcome", "selector", "search"];

    /// Reads the conditions from the query of a page. Forms send unused fields empty.
    pub(super) fn from_query(query: &Parameters) -> Result<RetainedConditions, Problem> {
        query.allow(&[&Self::NAMES[..], &["limit", "after"]].concat())?;
        let [since, until, outcome, selector, search] =
            Self::NAMES.map(|name| query.given(name).cloned());
        Ok(RetainedConditions {
            since,
            until,
            outcome,
            selector,
            search,
        })
    }

    /// Returns the names and values of the conditions that are set.
    pub(super) fn given(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let values = [
            &self.since,
            &self.until,
            &self.outcome,
            &self.selector,
            &self.search,
        ];
        Self::NAMES
            .into_iter()
            .zip(values)
            .filter_map(|(name, value)| Some((name, value.as_ref()?)))
    }

    pub(super) fn parse(self) -> Result<Selection, Problem> {
        // An unset shell variable must not select every message.
        if let Some((name, _)) = self.given().find(|(_, value)| value.trim().is_empty()) {
            return Err(invalid(format!(
                "{name} must not be empty; omit it to match all messages"
            )));
        }

        let mut range = self.period()?;
        let outcomes = self.outcomes()?;
        let on_content = Conditions {
            selector: self.selector,
            search: self.search,
            ..Conditions::default()
        };
        let (scan, filter) = on_content.parse()?;
        range.content_bytes = scan.content_bytes;
        Ok(Selection {
            range,
            outcomes,
            filter,
        })
    }

    fn period(&self) -> Result<RetainedRange, Problem> {
        let now_ms = wall_ms();
        let resolve = |name: &str, text: &Option<String>| {
            let Some(text) = text else { return Ok(None) };
            match parse_time(text, now_ms, &|_| 0) {
                Ok(time) => Ok(Some(time.resolve(now_ms))),
                Err(rule) => Err(invalid(format!("{name} {text:?}: {rule}"))),
            }
        };

        let range = RetainedRange {
            since_ms: resolve("since", &self.since)?,
            until_ms: resolve("until", &self.until)?,
            ..RetainedRange::default()
        };

        for (name, end_ms) in [("until", range.until_ms), ("now", Some(now_ms))] {
            if let Some((since_ms, end_ms)) = range.since_ms.zip(end_ms)
                && since_ms > end_ms
            {
                let [since, end] = [since_ms, end_ms].map(format_time);
                return Err(invalid(format!(
                    "since ({since}) must not be later than {name} ({end}); a time alone means today, so add a \
                     date or \"yesterday\" for an earlier day"
                )));
            }
        }
        Ok(range)
    }

    fn outcomes(&self) -> Result<Vec<&'static str>, Problem> {
        let discards = DiscardReason::ALL.iter().map(|reason| reason.as_str());
        let known = Vec::from_iter(
            OUTCOMES
                .into_iter()
                .chain(discards)
                .map(|word| (word, word)),
        );
        let words = self.outcome.iter().flat_map(|text| text.split(','));
        words.map(|word| keyword("outcome", word, &known)).collect()
    }
}

pub(super) fn invalid(detail: impl Into<String>) -> Problem {
    Problem::bad("invalid-argument", detail)
}

pub(super) struct Selection {
    /// The part that the broker applies.
    pub(super) range: RetainedRange,
    /// Empty means all.
    pub(super) outcomes: Vec<&'static str>,
    pub(super) filter: Filter,
}

impl Selection {
    /// Applies the period to a message that was read without it.
    pub(super) fn is_in_period(&self, retained: &RetainedReport) -> bool {
        let since_ms = self.range.since_ms.unwrap_or(i64::MIN);
        let until_ms = self.range.until_ms.unwrap_or(i64::MAX);
        (since_ms..=until_ms).contains(&retained.left_ms)
    }

    pub(super) fn matches(&self, retained: &RetainedReport) -> bool {
        self.has_outcome(retained) && self.filter.matches(&retained.message)
    }

    pub(super) fn has_outcome(&self, retained: &RetainedReport) -> bool {
        // `expired` also selects the messages that were dead-lettered for that reason.
        let is_wanted =
            |wanted: &&str| *wanted == retained.outcome || Some(*wanted) == retained.reason;
        self.outcomes.is_empty() || self.outcomes.iter().any(is_wanted)
    }
}
