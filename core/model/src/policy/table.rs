//! The fields of a [`Policy`] by name. The configuration file, the HTTP API and the command line
//! follow this table.

use super::Policy;
use crate::{MAX_DURATION_MS, OnFull, QueueName};
use alloc::string::{String, ToString};

/// The type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingKind {
    /// True or false.
    Flag,
    /// A number of messages.
    Count,
    /// A number of 32 bits.
    SmallCount,
    /// A size in bytes.
    Bytes,
    /// A duration in milliseconds.
    Millis,
    /// A decimal multiplier.
    Factor,
    /// An [`OnFull`].
    Overflow,
    /// The name of a queue that takes dead or expired messages.
    Queue,
    /// The name of a message property.
    Property,
    /// The name of a node, or `auto`.
    Node,
}

impl SettingKind {
    /// Completes the sentence "The value must be".
    pub fn rule(self) -> &'static str {
        match self {
            SettingKind::Flag => "true or false",
            SettingKind::Count => "a whole number",
            SettingKind::SmallCount => "a whole number from 0 to 4294967295",
            SettingKind::Bytes => "a number of bytes",
            SettingKind::Millis => "a number of milliseconds, up to 100 years",
            SettingKind::Factor => "a number from 1 to 1000",
            SettingKind::Overflow => "block, reject or drop-oldest",
            SettingKind::Queue => "the name of a queue, 1 to 255 bytes without control characters",
            SettingKind::Node => {
                "auto, or the name of a node, 1 to 255 bytes without control characters"
            }
            SettingKind::Property => {
                "the name of a property, 1 to 255 bytes without control characters"
            }
        }
    }
}

/// One setting of a [`Policy`].
#[derive(Debug)]
pub struct PolicySetting {
    /// The name that operators use.
    pub name: &'static str,
    /// The type of its value.
    pub kind: SettingKind,
    /// One line of help.
    pub help: &'static str,
    get: fn(&Policy) -> Option<String>,
    set: fn(&mut Policy, &str) -> Option<()>,
}

/// A row has the name, kind, field, parser, formatter and help.
macro_rules! table {
    ($($name:literal, $kind:ident, $($field:ident).+, $parse:expr, $show:expr, $help:literal;)*) => {
        &[$(PolicySetting {
            name: $name,
            kind: SettingKind::$kind,
            help: $help,
            get: |policy| $show(&policy.$($field).+),
            set: |policy, text| $parse(text).map(|value| policy.$($field).+ = value),
        }),*]
    };
}

impl PolicySetting {
    /// All settings.
    pub const ALL: &[PolicySetting] = table! {
        "max_deliveries", SmallCount, queue.delivery_limit, parse, show,
            "Delivery attempts before a message is dead-lettered; 0 for no limit";
        "default_durable", Flag, queue.default_durable, parse, show,
            "Persist messages whose header omits `durable`";
        "dead_letter", Queue, queue.dead_letter, optional(name), show_optional,
            "Queue that takes dead letters";
        "max_messages", Count, queue.limits.max_messages, optional(parse), show_optional,
            "Maximum number of messages";
        "max_bytes", Bytes, queue.limits.max_bytes, optional(parse), show_optional,
            "Maximum total size of the messages";
        "full", Overflow, queue.limits.on_full, OnFull::parse, show_overflow,
            "What a full queue does: block, reject or drop-oldest";
        "expiry", Queue, expiry, required_name, show_optional,
            "Queue that takes expired messages";
        "discard_expired", Flag, discard_expired, parse, show,
            "Delete expired messages instead of moving them to the expiry queue";
        "ttl_ms", Millis, ttl_ms, millis, show,
            "Time to live of messages that have none; 0 for none";
        "delivery_delay_ms", Millis, delivery_delay_ms, millis, show,
            "Delivery delay of messages that have none";
        "redelivery_delay_ms", Millis, redelivery_delay_ms, millis, show,
            "Delay after the first failed delivery";
        "redelivery_multiplier", Factor, redelivery_multiplier_percent, percent, show_factor,
            "Factor by which each further failure extends the redelivery delay";
        "max_redelivery_delay_ms", Millis, max_redelivery_delay_ms, optional(millis), show_optional,
            "Longest redelivery delay; by default, ten times the first";
        "auto_create", Flag, auto_create, parse, show,
            "Create a missing address when a client uses it";
        "auto_delete", Flag, auto_delete, parse, show,
            "Delete the queue when it has no messages, consumers or producers";
        "auto_delete_delay_ms", Millis, auto_delete_delay_ms, millis, show,
            "How long the queue must be unused before it is deleted";
        "exclusive", Flag, exclusive, parse, show,
            "Deliver all messages to one consumer at a time";
        "last_value_key", Property, last_value_key, optional(property), show_optional,
            "Keep only the newest waiting message for each value of this property";
        "home", Node, home, optional(property), show_optional,
            "Node of the cluster that keeps the messages, auto, or none to spread them";
        "prioritized", Flag, prioritized, parse, show,
            "Deliver messages with a higher priority first";
        "retroactive_messages", SmallCount, retroactive_messages, parse, show,
            "Latest messages that a topic keeps in memory for retroactive consumers";
        "max_ttl_ms", Millis, max_ttl_ms, millis, show,
            "Longest time to live of any message; 0 for no limit";
        "max_priority", SmallCount, max_priority, parse, show,
            "Highest priority, and messages without one have the lowest; 0 for the JMS scale";
        "limit_ready_only", Flag, limit_ready_only, parse, show,
            "Drop or reject by the ready messages and their bodies alone, as RabbitMQ does";
        "dead_letter_rejected", Flag, dead_letter_rejected, parse, show,
            "Also dead-letter the messages that a full queue rejects";
        "dead_letter_unrouted", Flag, dead_letter_unrouted, parse, show,
            "Dead-letter the messages that no subscription or anycast queue accepts";
        "retain_ms", Millis, retain_ms, millis, show,
            "How long to keep persistent messages that have left, for trace and replay; 0 for none";
        "retain_bytes", Bytes, retain_bytes, optional(parse), show_optional,
            "Maximum total size of the retained messages on each node";
        "undo_ms", Millis, undo_ms, millis, show,
            "How long to keep what an operator purges or deletes; 0 for no undo";
    };

    /// Returns the setting with this name.
    pub fn find(name: &str) -> Option<&'static PolicySetting> {
        PolicySetting::ALL
            .iter()
            .find(|setting| setting.name == name)
    }

    /// Returns its value in `policy` as text, unless it is unset.
    pub fn get(&self, policy: &Policy) -> Option<String> {
        (self.get)(policy)
    }

    pub(super) fn set(&self, policy: &mut Policy, text: &str) -> Option<()> {
        (self.set)(policy, text)
    }
}

fn parse<T: core::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

/// Wraps a parser so that empty text unsets the setting. The outer `None` means invalid text.
fn optional<T>(parse: fn(&str) -> Option<T>) -> impl Fn(&str) -> Option<Option<T>> {
    move |text| {
        if text.is_empty() {
            Some(None)
        } else {
            parse(text).map(Some)
        }
    }
}

fn millis(text: &str) -> Option<u64> {
    parse(text).filter(|millis| *millis <= MAX_DURATION_MS)
}

/// Parses a factor such as `1.5`, and rounds it to a whole percentage.
fn percent(text: &str) -> Option<u32> {
    parse::<f64>(text)
        .filter(|factor| (1.0..=1000.0).contains(factor))
        .map(|factor| (factor * 100.0 + 0.5) as u32)
}

fn name(text: &str) -> Option<QueueName> {
    QueueName::new(text).ok()
}

/// Parses the name for an optional field that operators cannot unset.
fn required_name(text: &str) -> Option<Option<QueueName>> {
    name(text).map(Some)
}

/// Parses the name of a property or node, which follows the rules for queue names.
fn property(text: &str) -> Option<String> {
    name(text).map(|_| text.into())
}

fn show(value: &impl ToString) -> Option<String> {
    Some(value.to_string())
}

fn show_optional(value: &Option<impl ToString>) -> Option<String> {
    value.as_ref().and_then(show)
}

fn show_overflow(value: &OnFull) -> Option<String> {
    show(&value.as_str())
}

fn show_factor(percent: &u32) -> Option<String> {
    show(&(f64::from(*percent) / 100.0))
}
