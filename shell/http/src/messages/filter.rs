//! Selects messages. Selectors and searches run here, so that they take no time from a shard.

use super::{MAX_MESSAGE_BYTES, PREFIX_BYTES, json};
use crate::problem::Problem;
use crate::request::Parameters;
use packhorse_broker::{MessageReport, MessageState, Scan, Selector};
use packhorse_model::{Reason, Sequence, SortedSet};

/// The first name of each state is the one that responses use.
const STATES: [(&str, MessageState); 10] = [
    ("ready", MessageState::Available),
    ("scheduled", MessageState::Scheduled),
    ("acquired", MessageState::Acquired),
    ("removing", MessageState::Removing),
    ("moving", MessageState::Moving),
    ("damaged", MessageState::Damaged),
    ("staged", MessageState::Staged),
    ("available", MessageState::Available),
    ("unacked", MessageState::Acquired),
    ("unacknowledged", MessageState::Acquired),
];

pub(super) fn state_name(state: MessageState) -> &'static str {
    STATES
        .iter()
        .find(|(_, other)| *other == state)
        .map_or("gone", |(name, _)| name)
}

/// A filter as users write it. A message must meet all conditions.
#[derive(Default)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct Conditions {
    /// Comma-separated states: `ready`, `scheduled`, `acquired`, `removing`, `moving`, `damaged` or `staged`.
    pub(super) state: Option<String>,
    /// A JMS selector.
    pub(super) selector: Option<String>,
    /// Text that the body contains, in any case.
    pub(super) search: Option<String>,
    /// The reason for which the message was dead-lettered.
    pub(super) reason: Option<String>,
    /// The name of the queue from which it was dead-lettered.
    pub(super) origin: Option<String>,
}

impl Conditions {
    const NAMES: [&str; 5] = ["state", "selector", "search", "reason", "origin"];

    /// Reads the conditions of a query that may also have the parameters `others`. Forms send
    /// unused fields empty.
    pub(super) fn from_query(query: &Parameters, others: &[&str]) -> Result<Conditions, Problem> {
        query.allow(&[&Conditions::NAMES, others].concat())?;
        let [state, selector, search, reason, origin] = Conditions::NAMES.map(|name| {
            query
                .get(name)
                .filter(|text| !text.trim().is_empty())
                .cloned()
        });

        Ok(Conditions {
            state,
            selector,
            search,
            reason,
            origin,
        })
    }

    /// Returns the names and values of the conditions that are set.
    pub(super) fn given(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let values = [
            &self.state,
            &self.selector,
            &self.search,
            &self.reason,
            &self.origin,
        ];
        Conditions::NAMES
            .into_iter()
            .zip(values)
            .filter_map(|(name, value)| Some((name, value.as_ref()?)))
    }

    /// Returns the part that the broker applies, and the rest.
    pub(super) fn parse(self) -> Result<(Scan, Filter), Problem> {
        let mut scan = Scan::default();
        let states = self.state.iter().flat_map(|states| states.split(','));
        scan.states = states
            .map(|state| keyword("state", state, &STATES))
            .collect::<Result<_, _>>()?;

        let reasons: Vec<_> = Reason::ALL
            .iter()
            .map(|reason| (reason.as_str(), reason.as_str()))
            .collect();
        if let Some(reason) = &self.reason {
            scan.reason = Some(keyword("reason", reason, &reasons)?.into());
        }

        scan.origin = self.origin;
        let selector = self.selector.as_deref().map(Selector::parse).transpose();
        let selector =
            selector.map_err(|error| Problem::bad("invalid-selector", error.to_string()))?;
        scan.content_bytes = match (&self.search, &selector) {
            (Some(_), _) => MAX_MESSAGE_BYTES,
            (None, Some(_)) => PREFIX_BYTES,
            (None, None) => 0,
        };

        Ok((
            scan,
            Filter {
                selector,
                search: self.search.map(|text| text.to_lowercase()),
                sequences: None,
            },
        ))
    }
}

pub(super) fn keyword<T: Copy>(key: &str, text: &str, known: &[(&str, T)]) -> Result<T, Problem> {
    let word = text.trim().to_ascii_lowercase().replace(['_', ' '], "-");
    if let Some((_, value)) = known.iter().find(|(name, _)| *name == word) {
        return Ok(*value);
    }

    let names: Vec<_> = known.iter().map(|(name, _)| *name).collect();
    let detail = format!("{key} {text:?}: must be one of {}", names.join(", "));
    Err(Problem::bad("invalid-parameter", detail))
}

/// The conditions that the HTTP thread applies to the messages of a scan.
pub(super) struct Filter {
    selector: Option<Selector>,
    /// In lowercase.
    search: Option<String>,
    pub(super) sequences: Option<SortedSet<Sequence>>,
}

impl Filter {
    pub(super) fn reads_content(&self) -> bool {
        self.selector.is_some() || self.search.is_some()
    }

    pub(super) fn matches(&self, message: &MessageReport) -> bool {
        // An unreadable message would match `color IS NULL`.
        if message.content.is_none() && self.reads_content() {
            return false;
        }
        if let Some(sequences) = &self.sequences
            && !sequences.contains(&message.sequence)
        {
            return false;
        }
        if let Some(selector) = &self.selector
            && !message.matches(selector)
        {
            return false;
        }

        let Some(text) = &self.search else {
            return true;
        };

        let body = json::body(&message.stored());
        String::from_utf8_lossy(&body).to_lowercase().contains(text)
    }
}
