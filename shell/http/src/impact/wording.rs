//! The summary of a change, for the command line and the console. It is in the present tense, so
//! that a dry run and the real change print the same lines.

use super::tally::is_period;
use crate::values::{format_period, text_of};
use packhorse_api::impact::{
    EffectKind, Impact, MessageEffect, SettingImpact, SettingSource, SourcedValue,
};
use packhorse_model::REROUTING_QUEUE;

pub(super) fn summarize(impact: &Impact) -> Vec<String> {
    let mut lines = vec![match impact.queues {
        0 => "no queue changes".to_owned(),
        1 => "1 queue changes".to_owned(),
        queues => format!("{queues} queues change"),
    }];
    lines.extend(impact.settings.iter().map(describe_setting));

    let mut effects = impact.effects.iter();
    let keeps_all = effects.all(|effect| effect.kind == EffectKind::StillRetained);
    if keeps_all && impact.queues > 0 {
        lines.push("0 messages are removed".into());
    }
    lines.extend(impact.effects.iter().map(describe_effect));

    let mut settings = impact.settings.iter();
    if settings.any(|change| matches!(change.setting.as_str(), "ttl_ms" | "max_ttl_ms")) {
        lines.push(
            "the time to live applies to new messages; waiting ones keep the expiry that they have"
                .into(),
        );
    }

    for why in &impact.missing_nodes {
        lines.push(format!("the counts are incomplete: {why}"));
    }
    lines
}

fn describe_setting(change: &SettingImpact) -> String {
    let name = change.setting.as_str();
    let values = match (&change.old, &change.new) {
        (Some(old), Some(new)) if old.value == new.value => {
            format!("stays {}", describe_value(name, new))
        }
        (Some(old), Some(new)) => {
            format!(
                "{} -> {}",
                describe_value(name, old),
                describe_value(name, new)
            )
        }
        _ => "other values".into(),
    };
    format!(
        "{name}: {values}, on {}",
        list(&change.names, change.queues)
    )
}

fn describe_value(setting: &str, sourced: &SourcedValue) -> String {
    let value = match sourced.value.as_u64() {
        Some(millis) if is_period(setting) => format_period(millis),
        Some(bytes) if setting.ends_with("_bytes") => exact_size(bytes),
        _ if sourced.value.is_null() => "none".into(),
        _ if sourced.value == REROUTING_QUEUE => "the dead-letter exchange, if any".into(),
        _ if sourced.value == "" => "\"\"".into(),
        _ => text_of(&sourced.value),
    };

    let name = sourced.source_name.as_deref().unwrap_or_default();
    let source = match &sourced.source {
        SettingSource::Address => format!("address pattern {name}"),
        SettingSource::Policy => format!("policy {name}"),
        SettingSource::OperatorPolicy => format!("operator policy {name}"),
        other => other.to_string(),
    };
    format!("{value} ({source})")
}

fn describe_effect(effect: &MessageEffect) -> String {
    let about = if effect.estimated { "about " } else { "" };
    let count = effect.messages;
    let (messages, are) = if count == 1 {
        ("message", "is")
    } else {
        ("messages", "are")
    };
    let size = rounded_size(effect.bytes);

    let sentence = match &effect.kind {
        EffectKind::DeadLettered => {
            format!("{about}{count} {messages} {are} dead-lettered by a length limit")
        }
        EffectKind::Discarded => {
            format!("{about}{count} {messages} {are} discarded by a length limit")
        }
        EffectKind::Erased => {
            format!("{about}{count} retained {messages} ({size}) {are} erased by retain_bytes")
        }
        EffectKind::MayBeSuperseded => {
            format!("up to {count} {messages} {are} superseded by last_value_key")
        }
        EffectKind::MayExpire => format!(
            "up to {count} {messages} {are} deleted by expires, with a queue that stays unused"
        ),
        EffectKind::StillRetained => format!(
            "{about}{count} retained {messages} ({size}) {are} kept, each until its deadline"
        ),
        EffectKind::Unknown(word) => format!("{about}{count} {messages} {are} {word}"),
    };

    let shares = effect.largest.iter();
    let shares =
        Vec::from_iter(shares.map(|queue| format!("{} in {}", queue.messages, queue.name)));
    format!("{sentence}: {}", list(&shares, effect.queues))
}

/// Joins the items for the first of `total` queues.
fn list(items: &[String], total: u64) -> String {
    let joined = items.join(", ");
    match total.saturating_sub(items.len() as u64) {
        0 => joined,
        1 => format!("{joined} and 1 more queue"),
        rest => format!("{joined} and {rest} more queues"),
    }
}

/// Formats a size in a unit that divides it.
fn exact_size(bytes: u64) -> String {
    const UNITS: [(u64, &str); 6] = [
        (1 << 30, "GiB"),
        (1_000_000_000, "GB"),
        (1 << 20, "MiB"),
        (1_000_000, "MB"),
        (1 << 10, "KiB"),
        (1_000, "kB"),
    ];
    let mut units = UNITS.iter();
    match units.find(|(length, _)| bytes > 0 && bytes.is_multiple_of(*length)) {
        Some((length, unit)) => format!("{}{unit}", bytes / length),
        None => bytes.to_string(),
    }
}

fn rounded_size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.1} {unit}", bytes as f64 / f64::from(bits).exp2()),
        None => format!("{bytes} bytes"),
    }
}
