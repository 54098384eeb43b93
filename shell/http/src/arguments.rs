//! JSON request bodies, and the problem documents for invalid ones.

use crate::problem::Problem;
use axum::body::Bytes;
use packhorse_api::not_null;
use packhorse_api::transactions::DecisionArguments;
use packhorse_broker::{OnFull, QueuePatch};
use packhorse_model::QueueLimits;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Maximum size of a request body, in bytes.
pub(crate) const BODY_BYTES: usize = 64 << 10;

/// A request's body, or why it cannot be read.
pub(crate) type Body = Result<Bytes, Problem>;

/// The name of each field, and what it must be.
type Rules = &'static [(&'static str, &'static str)];

/// A request body: a JSON object, or nothing for the defaults.
pub(crate) trait Arguments: DeserializeOwned + Default {
    /// What each field must be, for error messages.
    const RULES: &[(&str, &str)];
    /// Fields whose value no error may repeat.
    const SECRET: &[&str] = &[];

    fn rule(key: &str) -> Option<&'static str> {
        find_rule(Self::RULES, key)
    }

    fn parse(body: Body) -> Result<Self, Problem> {
        match read_object(body)? {
            Some(object) => Self::from_object(object),
            None => Ok(Self::default()),
        }
    }

    fn from_object(object: Map<String, Value>) -> Result<Self, Problem> {
        let object = unquote(Self::RULES, object);
        serde_path_to_error::deserialize(&object)
            .map_err(|error| invalid(Self::RULES, Self::SECRET, &object, error.path()))
    }
}

fn find_rule(rules: Rules, key: &str) -> Option<&'static str> {
    rules
        .iter()
        .find(|(name, _)| *name == key)
        .map(|(_, rule)| *rule)
}

/// Returns `None` for an empty body. Going through a map rejects arrays, which serde would accept
/// for a struct.
fn read_object(body: Body) -> Result<Option<Map<String, Value>>, Problem> {
    let body = body?;
    if body.trim_ascii().is_empty() {
        return Ok(None);
    }

    serde_json::from_slice(&body).map(Some).map_err(|error| {
        let detail = format!("the body is not a JSON object: {error}");
        Problem::bad("invalid-body", detail)
    })
}

/// Gives quoted numbers, durations and flags the types of their fields.
fn unquote(rules: Rules, mut object: Map<String, Value>) -> Value {
    for (key, value) in &mut object {
        if let Some(rule) = find_rule(rules, key)
            && let Some(typed) = crate::values::unquote(key, rule, value)
        {
            *value = typed;
        }
    }
    Value::Object(object)
}

/// Describes the field of `object` at `path`, which is invalid or unknown.
fn invalid(
    rules: Rules,
    secret: &[&str],
    object: &Value,
    path: &serde_path_to_error::Path,
) -> Problem {
    let key = path
        .iter()
        .next()
        .map(ToString::to_string)
        .unwrap_or_default();

    if let Some(rule) = find_rule(rules, &key) {
        let rule = crate::values::ambiguity(&key, &object[&key])
            .unwrap_or_else(|| format!("must be {rule}"));
        let value = if secret.contains(&key.as_str()) {
            "(hidden)".into()
        } else {
            object[&key].to_string()
        };
        let detail = format!("{key} = {value}: {rule}");
        Problem::bad("invalid-argument", detail)
    } else {
        let known: Vec<_> = rules.iter().map(|(name, _)| *name).collect();
        let detail = format!("unknown argument {key}; expected {}", known.join(", "));
        Problem::bad("unknown-argument", detail)
    }
}

/// The settings that a [`QueuePatch`] holds.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct QueueArguments {
    /// Whether the queue persists messages whose header omits `durable`.
    #[serde(default, deserialize_with = "not_null")]
    default_durable: Option<bool>,
    /// Delivery attempts before a message is dead-lettered; 0 means no limit.
    #[serde(default, deserialize_with = "not_null")]
    max_deliveries: Option<u32>,
    /// Name or address of the dead-letter queue; null selects the broker's default.
    dead_letter: Option<String>,
    /// Maximum number of messages; null means no limit.
    max_messages: Option<u64>,
    /// Maximum total size of the messages, in bytes; null means no limit.
    max_bytes: Option<u64>,
    #[serde(default, deserialize_with = "not_null")]
    full: Option<OverflowPolicy>,
}

/// What a queue does when it reaches a limit.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum OverflowPolicy {
    Block,
    Reject,
    DropOldest,
}

impl Arguments for QueueArguments {
    const RULES: &[(&str, &str)] = &[
        ("default_durable", "true or false"),
        ("max_deliveries", "a whole number from 0 to 4294967295"),
        ("dead_letter", "the name of a queue"),
        ("max_messages", "a whole number"),
        ("max_bytes", "a whole number"),
        ("full", "block, reject or drop-oldest"),
    ];
}

impl From<QueueArguments> for QueuePatch {
    fn from(arguments: QueueArguments) -> QueuePatch {
        let QueueArguments {
            default_durable,
            max_deliveries,
            dead_letter,
            max_messages,
            max_bytes,
            full,
        } = arguments;

        let on_full = match full {
            None | Some(OverflowPolicy::Block) => OnFull::Block,
            Some(OverflowPolicy::Reject) => OnFull::Reject,
            Some(OverflowPolicy::DropOldest) => OnFull::DropOldest,
        };
        let has_limits = max_messages.is_some() || max_bytes.is_some() || full.is_some();
        let limits = has_limits.then_some(QueueLimits {
            max_messages,
            max_bytes,
            on_full,
        });

        QueuePatch {
            default_durable,
            max_deliveries,
            dead_letter,
            limits,
        }
    }
}

impl Arguments for DecisionArguments {
    const RULES: &[(&str, &str)] = &[("reason", "a string"), ("who", "a string")];
}

/// Validates and trims both fields. A blank field counts as omitted.
pub(crate) fn audit_record(
    DecisionArguments { reason, who }: DecisionArguments,
) -> Result<DecisionArguments, Problem> {
    Ok(DecisionArguments {
        reason: audit_text("reason", reason, 1024)?,
        who: audit_text("who", who, 256)?,
    })
}

fn audit_text(
    key: &str,
    text: Option<String>,
    max_bytes: usize,
) -> Result<Option<String>, Problem> {
    let text = text.unwrap_or_default();
    if text.len() > max_bytes {
        let detail = format!("{key} has {} bytes; the limit is {max_bytes}", text.len());
        return Err(Problem::bad("invalid-argument", detail));
    }
    if text.contains(char::is_control) {
        let detail = format!("{key} must not contain control characters");
        return Err(Problem::bad("invalid-argument", detail));
    }

    match text.trim() {
        "" => Ok(None),
        trimmed => Ok(Some(trimmed.to_string())),
    }
}
