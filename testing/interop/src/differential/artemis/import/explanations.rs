//! The differences that each line of the import's report announces.

use serde_json::Value as Json;

use super::configuration::LETTER_ADDRESSES;
use super::model::{Model, accepts, queues_of, text};

/// The elements and queues for dead letters or expired messages.
struct Letters {
    address: &'static str,
    default_queue: &'static str,
    per_address: &'static str,
    prefix: &'static str,
}

const LETTERS: [Letters; 2] = [
    Letters {
        address: "dead-letter-address",
        default_queue: "DLQ",
        per_address: "auto-create-dead-letter-resources",
        prefix: "DLQ.",
    },
    Letters {
        address: "expiry-address",
        default_queue: "ExpiryQueue",
        per_address: "auto-create-expiry-resources",
        prefix: "EXP.",
    },
];

/// A message that the two brokers have delivered differently from one queue.
pub(super) struct Deviation<'a> {
    pub(super) send: &'a Json,
    pub(super) queue: &'a str,
    pub(super) is_on_peer: bool,
    pub(super) is_on_ours: bool,
    /// Packhorse has delivered the message from some queue.
    pub(super) is_kept: bool,
}

impl Deviation<'_> {
    fn is_letter(&self, model: Model<'_>) -> bool {
        !self.queue.starts_with('@')
            || LETTER_ADDRESSES.contains(&model.address_of_queue(self.queue))
    }
}

/// A reported change in which messages an address gets or keeps.
struct Change<'a> {
    kind: &'static str,
    address: &'a str,
    effect: Effect,
}

/// What Packhorse does with a message, compared with Artemis.
#[derive(Clone, Copy)]
enum Effect {
    Adds,
    /// It may be missing from a queue, but not from all.
    Moves,
    Omits,
}

pub(super) struct Report<'a> {
    pub(super) model: Model<'a>,
    pub(super) lines: &'a [String],
    /// The steps that have failed on either broker.
    pub(super) refused: Vec<&'a Json>,
}

impl<'a> Report<'a> {
    /// Returns whether a line on this `install` step contains the phrase.
    fn says(&self, step: &Json, phrase: &str) -> bool {
        let mut installation = self
            .model
            .steps
            .iter()
            .filter(|other| other["do"] == "install");
        let Some(index) = installation.position(|other| other == step) else {
            return false;
        };

        let start = format!("{index}: ");
        self.lines
            .iter()
            .any(|line| line.starts_with(&start) && line.contains(phrase))
    }

    /// Returns whether the element that applies to an address is reported with a reason that begins so.
    fn lists(&self, address: &str, element: &str, reason: &str) -> bool {
        self.says(
            self.model.source_of(address, element),
            &format!("<{element}>: {reason}"),
        )
    }

    fn reach(&self, send: &'a Json) -> Vec<&'a str> {
        self.model.reach(text(&send["address"]), send)
    }

    /// Explains that a step has failed on one broker only, or with different errors.
    pub(super) fn explain_result(
        &self,
        step: &'a Json,
        peer: &Json,
        ours: &Json,
    ) -> Option<&'static str> {
        let address = step["address"].as_str().or(step["queue"].as_str())?;
        let mut addresses = if step["do"] == "produce" {
            self.reach(step)
        } else {
            vec![address]
        };

        if is_not_found(peer) || is_not_found(ours) {
            return addresses
                .iter()
                .find_map(|address| self.why_existence_differs(address));
        }

        if peer["code"] == "ADDRESS_FULL" || ours["code"] == "ADDRESS_FULL" {
            addresses.retain(|address| self.model.full_policy(address) == Some("FAIL"));
            if *peer == "ok"
                && addresses
                    .iter()
                    .any(|address| self.refuses_unmatched(address, step))
            {
                return Some("a full subscription refuses what its filter leaves out");
            }
            return addresses
                .iter()
                .find_map(|address| self.why_contents_differ(address));
        }
        None
    }

    fn refuses_unmatched(&self, address: &str, send: &Json) -> bool {
        let defined = self.model.address(address);
        queues_of(defined).any(|queue| !accepts(queue, send))
            && self.says(defined, "that its filter leaves out")
    }

    fn why_existence_differs(&self, address: &str) -> Option<&'static str> {
        if !self.model.address(address).is_null() {
            return None;
        }

        let switches = ["auto-create-queues", "auto-create-addresses"];
        let [no_queues, no_addresses] =
            switches.map(|switch| self.model.setting(address, switch) == "false");
        if no_queues != no_addresses
            && switches
                .iter()
                .any(|switch| self.lists(address, switch, ""))
        {
            return Some("one switch creates both queues and topics");
        }

        let is_target = |step: &Json| step["to"] == address && self.says(step, "does not define");
        if self.model.steps.iter().any(is_target) {
            return Some("a divert to an undefined queue or topic");
        }
        None
    }

    pub(super) fn explain(&self, deviation: &Deviation<'a>) -> Option<&'static str> {
        // A letter can come from any address that its message has reached.
        let mut addresses = self.reach(deviation.send);
        if deviation.is_letter(self.model) {
            let kind = addresses
                .iter()
                .find_map(|address| self.explain_letter(address, deviation));
            if kind.is_some() {
                return kind;
            }
        } else {
            addresses.retain(|address| *address == self.model.address_of_queue(deviation.queue));
        }

        for change in self.changes(deviation.send) {
            let has_effect = match change.effect {
                Effect::Adds => deviation.is_on_ours,
                Effect::Moves => deviation.is_kept,
                Effect::Omits => deviation.is_on_peer,
            };
            if has_effect && addresses.contains(&change.address) {
                return Some(change.kind);
            }
        }

        // Another message that differs can displace this one.
        addresses
            .retain(|address| self.model.has_last_values(address) || self.model.has_ring(address));
        addresses
            .iter()
            .find_map(|address| self.why_contents_differ(address))
    }

    fn explain_letter(&self, address: &'a str, deviation: &Deviation<'_>) -> Option<&'static str> {
        let model = self.model;
        let is_at = |element: &str, default: &str| match model.setting(address, element) {
            "" => deviation.queue == default,
            target => model.address_of_queue(deviation.queue) == target,
        };

        let is_dead_letter =
            is_at("dead-letter-address", "DLQ") || deviation.queue.starts_with("DLQ.");
        if is_dead_letter
            && deviation.is_on_ours
            && self.says(model.address(address), "<queue> ring-size")
        {
            return Some("a ring dead-letters what it drops");
        }

        if (is_dead_letter || deviation.queue == "DLQ")
            && self.is_unrouted_letter(address, deviation)
        {
            return Some("send-to-dla-on-no-route");
        }

        if !deviation.is_kept {
            return None;
        }

        let expiry_address = model.setting(address, "expiry-address");
        let shares_address = !expiry_address.is_empty()
            && expiry_address == model.setting(address, "dead-letter-address");
        for letters in &LETTERS {
            let is_at_address = is_at(letters.address, letters.default_queue);

            // Artemis fills the address's own queue by a filter on the original address. That leaves out a message
            // to `ADDRESS::QUEUE`, and cannot tell a dead letter from an expired message.
            let is_misfiled =
                deviation.send["queue"].is_string() || (shares_address && deviation.is_on_peer);
            let is_affected = if deviation.queue.starts_with(letters.prefix) {
                is_misfiled
            } else {
                is_at_address && deviation.is_on_peer
            };
            if is_affected && self.lists(address, letters.per_address, "these messages go only") {
                return Some("only the queue of each address gets its letters");
            }

            if is_at_address
                && self.lists(
                    address,
                    letters.address,
                    "all these messages go to the queue",
                )
            {
                return Some("one anycast queue gets all letters");
            }
        }
        None
    }

    /// Returns whether the report announces another place for a message that no queue of an address takes.
    fn is_unrouted_letter(&self, address: &'a str, deviation: &Deviation<'_>) -> bool {
        let send = deviation.send;
        let diverts = self.model.diverts(text(&send["address"]), send);

        // To Artemis, a message that an exclusive divert has taken has no route either.
        let has_dead_end = diverts
            .iter()
            .any(|divert| divert["exclusive"] == true || self.says(divert, "does not define"));
        let is_unmatched = self.model.reach(address, send).iter().any(|reached| {
            !queues_of(self.model.address(reached)).any(|queue| accepts(queue, send))
        });

        let is_lost = !deviation.is_kept && diverts.is_empty() && !self.refused.contains(&send);

        (has_dead_end || is_unmatched)
            && !is_lost
            && self.lists(address, "send-to-dla-on-no-route", "")
    }

    /// Returns a reported change that some message of the script meets at this address.
    fn why_contents_differ(&self, address: &str) -> Option<&'static str> {
        let sends = self
            .model
            .steps
            .iter()
            .filter(|step| step["do"] == "produce");
        let mut changes = sends.flat_map(|send| self.changes(send));
        changes
            .find(|change| change.address == address)
            .map(|change| change.kind)
    }

    /// Returns the reported changes on the way of a message.
    fn changes(&self, send: &'a Json) -> Vec<Change<'a>> {
        let mut changes = Vec::new();
        for address in self.reach(send) {
            self.add_changes_of_address(address, send, &mut changes);
        }
        for divert in self.model.diverts(text(&send["address"]), send) {
            self.add_changes_of_divert(divert, send, &mut changes);
        }
        changes
    }

    fn add_changes_of_address(
        &self,
        address: &'a str,
        send: &'a Json,
        changes: &mut Vec<Change<'a>>,
    ) {
        let model = self.model;
        let mut add = |kind, address, effect| {
            changes.push(Change {
                kind,
                address,
                effect,
            })
        };

        if model.full_policy(address) == Some("DROP")
            && self.lists(address, "address-full-policy", "")
        {
            add("DROP", address, Effect::Adds);
        }

        if let Some(kind) = self.why_existence_differs(address) {
            // A message that is refused there is also missing from the addresses before it.
            let first = if self.refused.contains(&send) {
                text(&send["address"])
            } else {
                address
            };
            for reached in model.reach(first, send) {
                add(kind, reached, Effect::Adds);
            }
        }

        if self.says(model.address(address), "replaces a last value") {
            add(
                "a full ring keeps its other last values",
                address,
                Effect::Adds,
            );
        }

        if self.lists(address, "default-ring-size", "") {
            add("default-ring-size", address, Effect::Adds);
        }
        if self.says(model.address(address), "limit applies to each") {
            add("a limit applies to each queue", address, Effect::Adds);
        }
        if send["queue"].is_null() && self.says(model.address(address), "take turns") {
            add("anycast queues take turns", address, Effect::Moves);
        }
    }

    fn add_changes_of_divert(
        &self,
        divert: &'a Json,
        send: &'a Json,
        changes: &mut Vec<Change<'a>>,
    ) {
        let source = text(&divert["from"]);
        let targets = self.model.reach(text(&divert["to"]), send);
        let mut add = |kind, addresses: &[&'a str], effect| {
            changes.extend(addresses.iter().map(|&address| Change {
                kind,
                address,
                effect,
            }));
        };

        if send["queue"].is_string()
            && send["address"] == source
            && self.says(divert, "ADDRESS::QUEUE")
        {
            let kind = "a send to ADDRESS::QUEUE passes no divert";
            add(kind, &targets, Effect::Omits);
            if divert["exclusive"] == true {
                add(kind, &[source], Effect::Adds);
            }
        }

        let takes_it = |other: &&Json| other["from"] == source && other["exclusive"] == true;
        if self.model.diverts(source, send).iter().any(takes_it)
            && self.says(divert, "another, exclusive one")
        {
            add("a divert beside an exclusive one", &targets, Effect::Adds);
        }

        let arrivals = self
            .reach(send)
            .into_iter()
            .filter(|address| divert["to"] == *address);
        if arrivals.count() > 1 && self.says(divert, "one copy") {
            add("several diverts give one copy", &targets, Effect::Moves);
        }

        if self.says(divert, "does not define") {
            add(
                "a divert to an undefined queue or topic",
                &targets,
                Effect::Adds,
            );
        }

        if self.refused.contains(&send) && self.says(divert, "no other queue gets a copy") {
            add(
                "a refused message is not diverted",
                &self.reach(send),
                Effect::Omits,
            );
        }

        if send["ttl"].is_null() && self.says(divert, "expiry-delay") {
            add(
                "a diverted message has its target's expiry-delay",
                &targets,
                Effect::Moves,
            );
        }
    }
}

fn is_not_found(result: &Json) -> bool {
    result["error"] == "InvalidDestinationException" || result["code"] == "ADDRESS_DOES_NOT_EXIST"
}
