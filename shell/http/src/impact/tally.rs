//! Sums up the previews of single queues and of nodes, in a bounded size.

use super::overflow::Dropped;
use packhorse_api::impact::{
    EffectKind, Impact, MessageEffect, QueueShare, SettingImpact, SettingSource, SourcedValue,
};
use packhorse_api::settings::json_value;
use packhorse_broker::{self as broker, QueuePreview};
use packhorse_model::{PolicySetting, sort_by};
use serde_json::Value;

/// The queues that a response names for each setting and effect.
pub(super) const LISTED_QUEUES: usize = 20;
/// The queues that a node reports for each effect. They are more than a response names, because a
/// queue's rank depends on its messages on all nodes.
pub(super) const SHARED_QUEUES: usize = 200;
/// The ways in which one setting can change before the rest are summed up.
const MAX_VARIANTS: usize = 8;

pub(super) fn add_queue(impact: &mut Impact, queue: &QueuePreview, dropped: Dropped) {
    let mut settings = queue.settings.iter();
    if settings.any(|setting| setting.old.value != setting.new.value) {
        impact.queues += 1;
    }
    impact.unlimited_retention += u64::from(queue.retains_without_limit);

    for setting in &queue.settings {
        let change = SettingImpact {
            setting: setting.name.into(),
            old: Some(shape(setting.name, &setting.old)),
            new: Some(shape(setting.name, &setting.new)),
            queues: 0,
            names: Vec::new(),
        };
        let variant = find_variant(&mut impact.settings, change);
        variant.queues += 1;
        variant.names.push(queue.name.clone());
    }

    let mut add = |kind, messages, bytes, is_estimate| {
        if messages == 0 {
            return;
        }
        let effect = find_effect(&mut impact.effects, kind);
        effect.messages += messages;
        effect.bytes += bytes;
        effect.estimated |= is_estimate;
        effect.queues += 1;
        effect.largest.push(QueueShare {
            name: queue.name.clone(),
            messages,
            bytes,
        });
    };

    let overflow = if queue.discards_overflow {
        EffectKind::Discarded
    } else {
        EffectKind::DeadLettered
    };
    let erased = queue.erased;
    let retained = queue.still_retained;
    let erases = erased.messages > 0;
    add(overflow, dropped.messages, 0, dropped.is_estimate);
    add(EffectKind::Erased, erased.messages, erased.bytes, erases);
    add(EffectKind::MayBeSuperseded, queue.may_supersede, 0, false);
    add(EffectKind::MayExpire, queue.may_expire, 0, false);
    add(
        EffectKind::StillRetained,
        retained.messages,
        retained.bytes,
        erases,
    );
}

/// Adds another node's part. The nodes share their queues, and each has its own messages.
pub(super) fn add_node(impact: &mut Impact, node: Impact) {
    impact.queues = impact.queues.max(node.queues);
    impact.unlimited_retention = impact.unlimited_retention.max(node.unlimited_retention);

    for mut change in node.settings {
        let queues = std::mem::take(&mut change.queues);
        let names = std::mem::take(&mut change.names);
        let variant = find_variant(&mut impact.settings, change);
        variant.queues = variant.queues.max(queues);
        variant.names.extend(names);
    }

    for part in node.effects {
        let effect = find_effect(&mut impact.effects, part.kind);
        effect.messages += part.messages;
        effect.bytes += part.bytes;
        effect.estimated |= part.estimated;

        for share in part.largest {
            let mut known = effect.largest.iter_mut();
            if let Some(known) = known.find(|known| known.name == share.name) {
                known.messages += share.messages;
                known.bytes += share.bytes;
            } else {
                effect.largest.push(share);
            }
        }
        let named = effect.largest.len() as u64;
        effect.queues = effect.queues.max(part.queues).max(named);
    }
}

/// Puts all lists in order, and leaves each effect its largest `queues`.
pub(super) fn shorten(impact: &mut Impact, queues: usize) {
    for change in &mut impact.settings {
        sort_by(&mut change.names, Ord::cmp);
        change.names.dedup();
        change.names.truncate(LISTED_QUEUES);
    }
    sort_by(&mut impact.settings, |a, b| {
        let by_setting = a.setting.cmp(&b.setting);
        by_setting
            .then(a.old.is_none().cmp(&b.old.is_none()))
            .then_with(|| a.names.cmp(&b.names))
    });

    for effect in &mut impact.effects {
        sort_by(&mut effect.largest, |a, b| {
            let most_first = b.messages.cmp(&a.messages);
            most_first.then_with(|| a.name.cmp(&b.name))
        });
        effect.largest.truncate(queues);
    }
    sort_by(&mut impact.effects, |a, b| {
        a.kind.as_str().cmp(b.kind.as_str())
    });
}

/// Returns the entry that counts the queues with this `change`, which has none of its own yet.
fn find_variant(all: &mut Vec<SettingImpact>, mut change: SettingImpact) -> &mut SettingImpact {
    let position = |all: &[SettingImpact], change: &SettingImpact| {
        all.iter().position(|known| {
            known.setting == change.setting && known.old == change.old && known.new == change.new
        })
    };

    let variants = all.iter().filter(|known| known.setting == change.setting);
    if position(all, &change).is_none() && variants.count() >= MAX_VARIANTS {
        change.old = None;
        change.new = None;
    }

    let index = position(all, &change).unwrap_or(all.len());
    if index == all.len() {
        all.push(change);
    }
    &mut all[index]
}

fn find_effect(all: &mut Vec<MessageEffect>, kind: EffectKind) -> &mut MessageEffect {
    let position = all.iter().position(|effect| effect.kind == kind);
    let index = position.unwrap_or(all.len());
    if index == all.len() {
        all.push(MessageEffect {
            kind,
            messages: 0,
            bytes: 0,
            estimated: false,
            queues: 0,
            largest: Vec::new(),
        });
    }
    &mut all[index]
}

fn shape(name: &str, sourced: &broker::SourcedValue) -> SourcedValue {
    let value = match (&sourced.value, PolicySetting::find(name)) {
        (None, _) => Value::Null,
        (Some(text), Some(setting)) => json_value(setting, text),
        (Some(text), None) if is_period(name) => text.parse().unwrap_or_default(),
        (Some(text), None) => text.as_str().into(),
    };

    let (source, source_name) = match &sourced.source {
        broker::SettingSource::Rule(pattern) => (SettingSource::Address, Some(pattern.clone())),
        broker::SettingSource::Policy(id) if id.is_operator => {
            (SettingSource::OperatorPolicy, Some(id.name.clone()))
        }
        broker::SettingSource::Policy(id) => (SettingSource::Policy, Some(id.name.clone())),
        broker::SettingSource::Queue => (SettingSource::Queue, None),
        broker::SettingSource::Default => (SettingSource::Default, None),
    };

    SourcedValue {
        value,
        source,
        source_name,
    }
}

/// Returns whether a setting or a key of RabbitMQ is a number of milliseconds.
pub(super) fn is_period(name: &str) -> bool {
    name.ends_with("_ms") || matches!(name, "expires" | "consumer-timeout")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(value: u64, queue: &str, messages: u64) -> Impact {
        let sourced = SourcedValue {
            value: value.into(),
            source: SettingSource::Queue,
            source_name: None,
        };
        let change = SettingImpact {
            setting: "max_messages".into(),
            old: Some(sourced.clone()),
            new: Some(sourced),
            queues: 1,
            names: vec![queue.into()],
        };

        let mut impact = Impact::default();
        impact.settings.push(change);
        let effect = find_effect(&mut impact.effects, EffectKind::Discarded);
        effect.messages = messages;
        effect.queues = 1;
        effect.largest.push(QueueShare {
            name: queue.into(),
            messages,
            bytes: 0,
        });
        impact
    }

    #[test]
    fn any_number_of_queues_and_values_gives_a_bounded_report_with_whole_sums() {
        let mut impact = Impact::default();
        for n in 1..=100 {
            add_node(&mut impact, part(n, &format!("q{n}"), n));
        }
        add_node(&mut impact, part(1, "q1", 1_000));
        shorten(&mut impact, LISTED_QUEUES);

        assert_eq!(impact.settings.len(), MAX_VARIANTS + 1);
        let rest = &impact.settings[MAX_VARIANTS];
        assert!(rest.old.is_none() && rest.names.len() == LISTED_QUEUES);

        let effect = &impact.effects[0];
        assert_eq!((effect.messages, effect.queues), (6_050, 100));
        assert_eq!(effect.largest.len(), LISTED_QUEUES);
        assert_eq!(effect.largest[0].messages, 1_001);
    }
}
