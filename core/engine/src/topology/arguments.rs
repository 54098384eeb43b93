//! The arguments of queues, exchanges and consumers. As in RabbitMQ, unknown ones are ignored.

pub mod delayed_retry;

use crate::error::{Error, ErrorKind};
use packhorse_catalog::{Exchange, ExchangeKind, HashInput, IgnoredArguments};
use packhorse_content::amqp091::Incoming;
use packhorse_content::table::{Table, Value};
use packhorse_model::{MAX_DURATION_MS, PolicyPatch, QueueName, REROUTING_QUEUE, SortedMap};
use packhorse_queue::ConsumerOptions;
use std::ops::RangeInclusive;

/// The arguments of a queue on which RabbitMQ or its plugins act, and Packhorse does not.
const UNSUPPORTED_FOR_QUEUES: &[&str] = &[
    "x-max-age",
    "x-stream-max-segment-size-bytes",
    "x-stream-filter-size-bytes",
    "x-initial-cluster-size",
    "x-message-deduplication",
];
/// The same for a consumer.
const UNSUPPORTED_FOR_CONSUMERS: &[&str] = &[
    "x-stream-offset",
    "x-stream-filter",
    "x-stream-match-unfiltered",
    "x-credit",
];

/// Maximum encoded size of the arguments without an effect that a queue or an exchange stores.
const MAX_IGNORED_BYTES: usize = 2048;
/// The argument that counts those that did not fit.
pub const OMITTED_ARGUMENTS: &str = "x-packhorse-omitted-arguments";
/// Follows the name of a queue or an exchange that has [`OMITTED_ARGUMENTS`].
pub const OMISSION_WARNING: &str =
    "has more than 2 KiB of arguments without an effect; the rest is not stored";

/// The argument that limits how long a delivery may stay unacknowledged.
pub const CONSUMER_TIMEOUT: &str = "x-consumer-timeout";
/// The argument that chooses the guarantee for dead letters.
pub const DEAD_LETTER_STRATEGY: &str = "x-dead-letter-strategy";

/// The argument that names the header which a consistent-hash exchange hashes.
const HASH_HEADER: &str = "hash-header";
/// The argument that names the property which a consistent-hash exchange hashes.
const HASH_PROPERTY: &str = "hash-property";

/// The settings that match the defaults of RabbitMQ's classic queues.
const CLASSIC: [(&str, &str); 4] = [
    ("max_deliveries", "0"),
    ("prioritized", "false"),
    ("discard_expired", "true"),
    ("dead_letter", REROUTING_QUEUE),
];
/// The settings in which a quorum queue differs from [`CLASSIC`].
const QUORUM: [(&str, &str); 2] = [("max_deliveries", "21"), ("prioritized", "true")];

#[derive(Clone, Copy)]
struct Argument<'a> {
    owner: &'a str,
    name: &'a str,
    value: Value<'a>,
}

fn refuse<T>(text: String) -> Result<T, Error> {
    Err(Error::new(ErrorKind::Invalid, text))
}

/// Encodes the arguments of a binding in a canonical form, sorted by name and with 64-bit integers,
/// so that equal arguments have equal bytes.
pub fn canonical(table: Table<'_>) -> bytes::Bytes {
    let mut entries = Vec::from_iter(
        table
            .iter()
            .map(|(name, value)| (name, value.as_integer().map_or(value, Value::I64))),
    );
    entries.sort_by_key(|(name, _)| *name);
    Table::encode(entries).into()
}

/// Returns the arguments in `table` that may have a meaning for the broker. `owner` describes what
/// they belong to, for error texts.
fn significant<'a>(owner: &'a str, table: Table<'a>) -> impl Iterator<Item = Argument<'a>> {
    let counts = |name: &str| {
        name.starts_with("x-") || matches!(name, "alternate-exchange" | HASH_HEADER | HASH_PROPERTY)
    };
    table
        .iter()
        .filter(move |(name, value)| counts(name) && *value != Value::Void)
        .map(move |(name, value)| Argument { owner, name, value })
}

impl<'a> Argument<'a> {
    fn invalid<T>(self, rule: &str) -> Result<T, Error> {
        let value = self
            .value
            .as_text()
            .map_or_else(|| format!("{:?}", self.value), |text| format!("{text:?}"));
        refuse(format!(
            "invalid arg '{}' for {}: {rule}, got {value:.60}",
            self.name.escape_debug(),
            self.owner
        ))
    }

    /// Ignores an argument that Packhorse does not know. Fails instead if it is `unsupported`,
    /// because the client would rely on an effect that is missing.
    fn ignore(self, unsupported: &[&str]) -> Result<(), Error> {
        if unsupported.contains(&self.name) && self.value != Value::Bool(false) {
            return self.invalid("it is not supported");
        }
        Ok(())
    }

    fn number(self, range: RangeInclusive<i64>) -> Result<i64, Error> {
        match self.value.as_integer() {
            Some(number) if range.contains(&number) => Ok(number),
            _ => self.invalid(&format!(
                "must be an integer from {} to {}",
                range.start(),
                range.end()
            )),
        }
    }

    fn text(self) -> Result<&'a str, Error> {
        match self.value.as_text() {
            Some(text) if text.len() <= 255 => Ok(text),
            _ => self.invalid("must be a string of at most 255 bytes"),
        }
    }
}

/// Encodes a queue's arguments, and adds `x-queue-type: quorum` unless they name a type.
pub fn default_to_quorum(table: Table<'_>) -> Vec<u8> {
    let mut entries = Vec::from_iter(table.iter().filter(|(_, value)| *value != Value::Void));
    if !entries.iter().any(|(name, _)| *name == "x-queue-type") {
        entries.push(("x-queue-type", "quorum".into()));
    }
    Table::encode(entries)
}

/// Returns the arguments in `table` that are not applied, as far as they fit.
pub(super) fn ignored(table: Table<'_>, is_applied: impl Fn(&str) -> bool) -> IgnoredArguments {
    // A definition that was read back has a count already.
    let earlier = table.get(OMITTED_ARGUMENTS).and_then(Value::as_integer);
    let mut omitted = earlier.unwrap_or(0);

    let mut kept = Vec::new();
    for (name, value) in table.iter() {
        if is_applied(name) || name == OMITTED_ARGUMENTS || value == Value::Void {
            continue;
        }

        let start = kept.len();
        value.put_entry(name, &mut kept);
        if kept.len() > MAX_IGNORED_BYTES {
            kept.truncate(start);
            omitted = omitted.saturating_add(1);
        }
    }

    if omitted > 0 {
        Value::I64(omitted).put_entry(OMITTED_ARGUMENTS, &mut kept);
    }
    IgnoredArguments(kept.into())
}

pub(super) fn has_omitted(arguments: &IgnoredArguments) -> bool {
    Table(&arguments.0).get(OMITTED_ARGUMENTS).is_some()
}

/// Returns a queue's arguments as they are stored, and the settings that they stand for.
pub fn queue(
    name: &QueueName,
    table: Table<'_>,
) -> Result<(Vec<(String, String)>, PolicyPatch), Error> {
    let (mut arguments, settings) = applied_to_queue(name, table)?;
    let others = ignored(table, |name| arguments.iter().any(|(key, _)| key == name));
    arguments.extend(others.to_queue_entry());
    Ok((arguments, settings))
}

/// As [`queue`], without the arguments that have no effect.
pub(super) fn applied_to_queue(
    name: &QueueName,
    table: Table<'_>,
) -> Result<(Vec<(String, String)>, PolicyPatch), Error> {
    let owner = format!("queue {:.120}", super::located(name.as_str()));
    let mut shown = SortedMap::new();
    let mut settings = default_settings(table)?;

    for argument in significant(&owner, table) {
        let is_applied = apply_argument(&mut settings, argument, table)?;
        if !is_applied {
            continue;
        }

        // An applied value is an integer, a string or `true`.
        let value = argument.value;
        let text = match value.as_integer() {
            Some(number) => number.to_string(),
            None => value.as_text().unwrap_or("true").into(),
        };
        shown.insert(argument.name.into(), text);
    }
    Ok((shown.into_iter().collect(), settings))
}

/// Returns the settings with which a queue behaves as in RabbitMQ, before its arguments apply.
fn default_settings(table: Table<'_>) -> Result<PolicyPatch, Error> {
    let is_quorum = table.get("x-queue-type") == Some("quorum".into());
    let mut settings = PolicyPatch::default();
    let mut set =
        |setting, value: &dyn ToString| settings.set(setting, &value.to_string()).or_else(refuse);

    for (setting, value) in CLASSIC {
        set(setting, &value)?;
    }
    if is_quorum {
        for (setting, value) in QUORUM {
            set(setting, &value)?;
        }
    }

    // RabbitMQ's length limits count only ready messages, and drop the oldest by default.
    if table
        .iter()
        .any(|(name, _)| matches!(name, "x-max-length" | "x-max-length-bytes" | "x-overflow"))
    {
        set("full", &"drop-oldest")?;
        set("limit_ready_only", &true)?;
    }
    Ok(settings)
}

/// Checks one of a queue's arguments, and adds the settings that it stands for.
///
/// Returns whether the argument has an effect.
fn apply_argument(
    settings: &mut PolicyPatch,
    argument: Argument<'_>,
    table: Table<'_>,
) -> Result<bool, Error> {
    let mut set =
        |setting, value: &dyn ToString| settings.set(setting, &value.to_string()).or_else(refuse);

    let max_ms = MAX_DURATION_MS.cast_signed();
    let value = argument.value;
    match (argument.name, value.as_text()) {
        ("x-queue-type", Some("classic"))
        | (DEAD_LETTER_STRATEGY, Some("at-most-once"))
        | ("alternate-exchange", _) => return Ok(false),
        ("x-queue-type", Some("quorum"))
        | ("x-overflow", Some("drop-head"))
        | (DEAD_LETTER_STRATEGY, Some("at-least-once")) => {}
        (DEAD_LETTER_STRATEGY, _) => argument.invalid("must be at-most-once or at-least-once")?,
        ("x-queue-type", _) => argument.invalid("must be classic or quorum")?,
        ("x-overflow", Some("reject-publish")) => set("full", &"reject")?,
        ("x-overflow", Some("reject-publish-dlx")) => {
            set("full", &"reject")?;
            set("dead_letter_rejected", &true)?;
        }
        ("x-overflow", _) => {
            argument.invalid("must be drop-head, reject-publish or reject-publish-dlx")?
        }
        ("x-message-ttl", _) if value.as_integer() == Some(0) => {
            set("max_ttl_ms", &Incoming::IMMEDIATE_MS)?
        }
        ("x-message-ttl", _) => set("max_ttl_ms", &argument.number(0..=max_ms)?)?,
        ("x-expires" | CONSUMER_TIMEOUT, _) => _ = argument.number(1..=max_ms)?,
        ("x-max-length", _) => set("max_messages", &argument.number(0..=i64::MAX)?)?,
        ("x-max-length-bytes", _) => set("max_bytes", &argument.number(0..=i64::MAX)?)?,
        ("x-max-priority", _) => {
            let max = argument.number(0..=255)?;
            set("max_priority", &max)?;
            set("prioritized", &(max > 0))?;
        }
        // RabbitMQ's limit counts redeliveries, and `max_deliveries` includes the first
        // delivery.
        ("x-delivery-limit", _) => set(
            "max_deliveries",
            &(argument.number(-1..=i32::MAX.into())? + 1),
        )?,
        (delayed_retry::TYPE, Some(word)) if delayed_retry::TYPES.contains(&word) => {}
        (delayed_retry::TYPE, _) => {
            argument.invalid("must be disabled, all, failed or returned")?
        }
        (delayed_retry::MIN | delayed_retry::MAX, _) => _ = argument.number(0..=max_ms)?,
        ("x-single-active-consumer", _) if value == Value::Bool(false) => return Ok(false),
        ("x-single-active-consumer", _) if value == Value::Bool(true) => set("exclusive", &true)?,
        ("x-single-active-consumer", _) => argument.invalid("must be a boolean")?,
        ("x-dead-letter-exchange", _) => {
            argument.text()?;
            set("expiry", &REROUTING_QUEUE)?;
            set("discard_expired", &false)?;
        }
        ("x-dead-letter-routing-key", _) if table.get("x-dead-letter-exchange").is_some() => {
            _ = argument.text()?
        }
        ("x-dead-letter-routing-key", _) => argument.invalid("needs x-dead-letter-exchange")?,
        _ => {
            argument.ignore(UNSUPPORTED_FOR_QUEUES)?;
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the exchange that a type and arguments describe.
pub fn exchange(kind: &str, table: Table<'_>) -> Result<Exchange, Error> {
    let delays = kind == "x-delayed-message";
    let mut kind = kind;
    let mut alternate = None;

    for argument in significant("an exchange", table) {
        match argument.name {
            "alternate-exchange" => alternate = Some(argument.text()?.into()),
            "x-delayed-type" if delays => kind = argument.text()?,
            _ => {}
        }
    }

    let Some(mut kind) = ExchangeKind::by_name(kind) else {
        let known = "direct, fanout, topic, headers, x-consistent-hash, or x-delayed-message with one of these as x-delayed-type";
        return refuse(format!(
            "unknown exchange type '{}': must be {known}",
            kind.escape_debug()
        ));
    };
    if let ExchangeKind::ConsistentHash(input) = &mut kind {
        let text_of = |name| {
            let argument = significant("an exchange", table).find(|given| given.name == name);
            argument.map(Argument::text).transpose()
        };
        *input = hash_input(text_of(HASH_HEADER)?, text_of(HASH_PROPERTY)?).or_else(refuse)?;
    }

    let ignored_arguments = ignored(table, |name| match name {
        "alternate-exchange" => true,
        "x-delayed-type" => delays,
        HASH_HEADER | HASH_PROPERTY => kind.hash_input().is_some(),
        _ => false,
    });
    Ok(Exchange {
        kind,
        ignored_arguments,
        delays,
        alternate,
        ..Exchange::default()
    })
}

/// Returns what a consistent-hash exchange with these two arguments hashes.
pub(super) fn hash_input(
    header: Option<&str>,
    property: Option<&str>,
) -> Result<HashInput, String> {
    match (header, property) {
        (None, None) => Ok(HashInput::RoutingKey),
        (Some(header), None) => Ok(HashInput::Header(header.into())),
        (None, Some(property)) => HashInput::by_property(property).ok_or_else(|| {
            format!(
                "{HASH_PROPERTY} must be message_id, correlation_id or timestamp, got {property:?}"
            )
        }),
        (Some(_), Some(_)) => Err(format!(
            "{HASH_HEADER} and {HASH_PROPERTY} are mutually exclusive"
        )),
    }
}

/// Parses a consumer's arguments into its options and its acknowledgement timeout in milliseconds.
pub fn consumer_options(
    table: Table<'_>,
    is_exclusive: bool,
) -> Result<(ConsumerOptions, Option<u64>), Error> {
    let mut options = ConsumerOptions {
        exclusive: is_exclusive,
        ..ConsumerOptions::default()
    };
    let mut timeout_ms = None;

    for argument in significant("a consumer", table) {
        match argument.name {
            "x-priority" => {
                options.priority = argument.number(i32::MIN.into()..=i32::MAX.into())? as i32
            }
            CONSUMER_TIMEOUT => {
                timeout_ms = Some(argument.number(1..=MAX_DURATION_MS.cast_signed())? as u64)
            }
            _ => argument.ignore(UNSUPPORTED_FOR_CONSUMERS)?,
        }
    }
    Ok((options, timeout_ms))
}
