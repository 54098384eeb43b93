//! Finds out whether another version of a definition could remove the messages that wait under this
//! one.

use super::Record;
use super::policies::stored::StoredPolicy;
use crate::command::Hazard;
use packhorse_catalog::{DeclaredQueue, Kind};
use packhorse_lane::wire::Wire;
use packhorse_model::PolicyPatch;

/// Compares two values of a catalog record. An empty value stands for a missing record.
pub fn find_hazard(kind: Kind, old: &[u8], new: &[u8]) -> Option<Hazard> {
    match kind {
        Kind::Queue | Kind::Topic | Kind::Subscription => {
            of_settings(&own_settings(old), &own_settings(new))
        }
        Kind::DeclaredQueue => {
            let old = DeclaredQueue::decode(old).ok();
            of_declaration(old.as_ref(), &DeclaredQueue::decode(new).ok()?)
        }
        // The name of the record does not matter here.
        Kind::Policy => StoredPolicy::decode("policy:", new)?.hazard(),
        _ => None,
    }
}

fn own_settings(value: &[u8]) -> PolicyPatch {
    let record = Record::decode(value).unwrap_or_default();
    record.settings().map(|(own, _)| own).unwrap_or_default()
}

fn hazard(setting: String) -> Hazard {
    Hazard {
        setting,
        needs_drop_oldest: false,
    }
}

/// A time to live is no hazard, because waiting messages keep their expiry.
fn of_settings(old: &PolicyPatch, new: &PolicyPatch) -> Option<Hazard> {
    if let Some(key) = new.get("last_value_key")
        && !key.is_empty()
        && old.get("last_value_key") != Some(key)
    {
        return Some(hazard(format!("last_value_key = {key}")));
    }

    let overflow = new.get("full");
    if matches!(overflow, Some("block" | "reject")) {
        return None;
    }

    let is_same_overflow = overflow == old.get("full");
    for name in ["max_messages", "max_bytes"] {
        let Some(new_limit) = limit(new, name) else {
            continue;
        };
        let is_lower = limit(old, name).is_none_or(|old_limit| new_limit < old_limit);
        if is_lower || !is_same_overflow {
            return Some(Hazard {
                setting: format!("{name} = {new_limit}"),
                needs_drop_oldest: is_same_overflow,
            });
        }
    }

    // The limit may come from an address rule.
    if overflow.is_some() && !is_same_overflow {
        return Some(hazard("full = drop-oldest".into()));
    }
    None
}

fn limit(settings: &PolicyPatch, name: &str) -> Option<u64> {
    settings.get(name)?.parse().ok()
}

/// A queue without a declaration is durable, and is never deleted with its messages.
fn of_declaration(old: Option<&DeclaredQueue>, new: &DeclaredQueue) -> Option<Hazard> {
    if new.auto_delete && !old.is_some_and(|old| old.auto_delete) {
        return Some(hazard("auto-delete".into()));
    }
    if !new.durable && old.is_none_or(|old| old.durable) {
        return Some(hazard("durable = false".into()));
    }

    let new_ms = new.expires_ms()?;
    let old_ms = old.and_then(DeclaredQueue::expires_ms);
    if old_ms.is_none_or(|old_ms| new_ms < old_ms) {
        return Some(hazard(format!("x-expires = {new_ms}")));
    }
    None
}
