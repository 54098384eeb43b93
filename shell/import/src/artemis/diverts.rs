//! Translates diverts into forwarding rules.
//!
//! A divert names addresses, and a rule names queues and topics. Clients can use an address that
//! the file does not define as either, so it stands for both.

use super::addresses::selector;
use super::layout::Layout;
use crate::forwarding::{Rule, define};
use crate::output::Output;
use crate::source::{Element, Item};

const QUEUE: &str = "queue";
const TOPIC: &str = "topic";

/// Translates all diverts. The addresses must have been translated, because their anycast rules
/// need particular names.
pub(super) fn translate(core: Element<'_>, layout: &Layout, out: &mut Output<'_>) {
    let diverts = core.all("diverts/divert");
    let mut redirected = Vec::new();
    for divert in diverts.iter().filter(|one| one.is("exclusive", "true")) {
        redirected.extend(divert.get("address").map(|item| item.text));
    }

    for divert in diverts {
        let Some(address) = translate_divert(divert, layout, out) else {
            continue;
        };

        let own = usize::from(divert.is("exclusive", "true"));
        if redirected.iter().filter(|other| **other == address).count() > own {
            divert.omit_part(
                "address",
                "this divert also applies to the messages that another, exclusive one takes",
            );
        }
        if is_letter_address(core, &address) {
            divert.omit_part(
                "address",
                "rules do not apply to dead letters and expired messages",
            );
        }
    }
}

fn is_letter_address(core: Element<'_>, address: &str) -> bool {
    let settings = core.all("address-settings/address-setting");
    settings.iter().any(|setting| {
        ["dead-letter-address", "expiry-address"]
            .into_iter()
            .any(|name| setting.get(name).is_some_and(|item| item.text == address))
    })
}

/// Returns whether an address is a queue, a topic or both. `None` if the file does not say.
fn kinds_of(address: &str, layout: &Layout) -> Option<&'static [&'static str]> {
    let address = layout.address(address)?;
    Some(match (address.is_anycast, address.is_multicast) {
        (true, true) => &[QUEUE, TOPIC],
        (true, false) => &[QUEUE],
        (false, _) => &[TOPIC],
    })
}

/// Defines a rule for each kind of a divert's address. Returns that address, or `None` if a part of
/// the divert is unusable.
fn translate_divert(divert: Element<'_>, layout: &Layout, out: &mut Output<'_>) -> Option<String> {
    let name = divert.require("name")?.text;
    let from = divert.require("address")?.text;
    let to = divert.require("forwarding-address")?;
    let selector = selector(divert).ok()?;
    let routing = divert.get("routing-type").map(|item| item.text);

    for &kind in kinds_of(&from, layout).unwrap_or(&[QUEUE, TOPIC]) {
        let target_kind = match routing.as_deref() {
            Some("ANYCAST") => Some(QUEUE),
            Some("MULTICAST") => Some(TOPIC),
            Some("PASS") => Some(kind),
            _ => None,
        };
        let targets = targets(&to, target_kind, layout);
        if targets.is_empty() {
            return None;
        }

        let mut name = name.clone();
        while out.defines("forward", &name) {
            name = format!("{name}-{kind}");
        }
        let rule = Rule {
            name,
            from: format!("{kind}://{from}"),
            to: targets,
            selector: selector.clone(),
            redirect: divert.is("exclusive", "true"),
        };
        define(divert, rule, out);
    }
    Some(from)
}

/// Returns the queues and topics for a list of addresses. `kind` is set if the divert states it.
fn targets(addresses: &Item<'_>, kind: Option<&str>, layout: &Layout) -> Vec<String> {
    let mut targets = Vec::new();
    for address in addresses.text.split(',').map(str::trim) {
        if let Some(queue) = layout.qualified_queue(address) {
            targets.push(format!("{QUEUE}://{queue}"));
        } else if address.contains("::") {
            addresses.omit("a rule cannot send to a single subscription, or to an undefined queue");
        } else if let Some(kind) = kind {
            targets.push(format!("{kind}://{address}"));
        } else {
            let kinds = kinds_of(address, layout).unwrap_or_else(|| {
                addresses.omit(
                    "the file does not define this address, so both a queue and a topic get the messages; remove the unused one from the rule",
                );
                &[QUEUE, TOPIC]
            });
            targets.extend(kinds.iter().map(|kind| format!("{kind}://{address}")));
        }
    }
    targets
}
