//! Answers questions about the `install` steps of a script. It shares no code with the importer, and predicts no observation.

use std::cmp::Reverse;

use serde_json::Value as Json;

/// The values of the property `color`.
pub(super) const COLORS: [Option<&str>; 4] = [Some("red"), Some("green"), Some("blue"), None];

#[derive(Clone, Copy)]
pub(super) struct Filter {
    pub(super) text: &'static str,
    colors: &'static [Option<&'static str>],
}

/// No message matches both of the first two.
pub(super) const FILTERS: [Filter; 4] = [
    Filter {
        text: "color = 'red'",
        colors: &[Some("red")],
    },
    Filter {
        text: "color IN ('green', 'blue') AND AMQPriority = 4",
        colors: &[Some("green"), Some("blue")],
    },
    Filter {
        text: "color IS NULL OR color LIKE '%e_'",
        colors: &[Some("red"), Some("green"), None],
    },
    Filter {
        text: "NOT (color = 'green') AND AMQDurable = 'DURABLE'",
        colors: &[Some("red"), Some("blue")],
    },
];

pub(super) fn text(value: &Json) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Json) -> &[Json] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Returns the colors that a queue or a divert accepts.
pub(super) fn colors_of(filtered: &Json) -> &'static [Option<&'static str>] {
    let filter = FILTERS
        .iter()
        .find(|filter| filtered["filter"] == filter.text);
    filter.map_or(&COLORS, |filter| filter.colors)
}

/// Returns whether a queue or a divert accepts the message of a `produce` step.
pub(super) fn accepts(filtered: &Json, send: &Json) -> bool {
    colors_of(filtered).contains(&send["color"].as_str())
}

/// Returns the queues of an address's step.
pub(super) fn queues_of(address: &Json) -> impl Iterator<Item = &Json> {
    items(&address["anycast"])
        .iter()
        .chain(items(&address["multicast"]))
}

/// A lookup returns null if it finds nothing.
#[derive(Clone, Copy)]
pub(super) struct Model<'a> {
    pub(super) steps: &'a [Json],
}

impl<'a> Model<'a> {
    /// Returns the `install` steps that have this field.
    fn installed(self, field: &'static str) -> impl Iterator<Item = &'a Json> {
        self.steps
            .iter()
            .filter(move |step| step["do"] == "install" && step[field].is_string())
    }

    pub(super) fn address(self, name: &str) -> &'a Json {
        let found = self
            .installed("address")
            .find(|step| step["address"] == name);
        found.unwrap_or(&Json::Null)
    }

    /// A queue that the file does not define has the name of its address.
    pub(super) fn address_of_queue(self, name: &'a str) -> &'a str {
        let found = self
            .installed("address")
            .find(|step| queues_of(step).any(|queue| queue["name"] == name));
        found.map_or(name, |step| text(&step["address"]))
    }

    pub(super) fn queue(self, name: &str) -> &'a Json {
        let mut queues = self.installed("address").flat_map(queues_of);
        queues
            .find(|queue| queue["name"] == name)
            .unwrap_or(&Json::Null)
    }

    pub(super) fn send_of(self, body: &str) -> &'a Json {
        self.steps
            .iter()
            .find(|step| step["body"] == body)
            .unwrap_or(&Json::Null)
    }

    /// Returns the address settings that match an address and have this element, the one that Artemis prefers first.
    pub(super) fn sources_of(self, address: &str, element: &str) -> Vec<&'a Json> {
        let mut sources = Vec::from_iter(self.installed("match"));
        sources.retain(|step| {
            !step["settings"][element].is_null()
                && matches(&segments(text(&step["match"])), &segments(address))
        });

        sources.sort_by_key(|step| {
            let pattern = text(&step["match"]);
            let open_length = pattern.contains('#').then_some(Reverse(pattern.len()));
            let stars = Vec::from_iter(pattern.split('.').map(|segment| segment == "*"));
            (open_length, stars)
        });
        sources
    }

    /// Returns the address setting that decides an element for an address.
    pub(super) fn source_of(self, address: &str, element: &str) -> &'a Json {
        self.sources_of(address, element)
            .first()
            .unwrap_or(&&Json::Null)
    }

    /// Returns the value of an element for an address, or an empty text.
    pub(super) fn setting(self, address: &str, element: &str) -> &'a str {
        text(&self.source_of(address, element)["settings"][element])
    }

    /// Returns what happens at the message limit of an address, if it has one.
    pub(super) fn full_policy(self, address: &str) -> Option<&'a str> {
        if matches!(self.setting(address, "max-size-messages"), "" | "-1") {
            return None;
        }
        match self.setting(address, "address-full-policy") {
            "" => Some("PAGE"),
            policy => Some(policy),
        }
    }

    pub(super) fn has_last_values(self, address: &str) -> bool {
        self.setting(address, "default-last-value-queue") == "true"
            || !self.setting(address, "default-last-value-key").is_empty()
            || queues_of(self.address(address))
                .any(|queue| queue["last-value"] == "true" || queue["last-value-key"].is_string())
    }

    pub(super) fn has_own_last_value_keys(self) -> bool {
        self.steps.iter().any(|step| {
            step["settings"]["default-last-value-key"].is_string()
                || queues_of(step).any(|queue| queue["last-value-key"].is_string())
        })
    }

    pub(super) fn has_ring(self, address: &str) -> bool {
        let is_size = |size: &str| !matches!(size, "" | "-1");
        is_size(self.setting(address, "default-ring-size"))
            || queues_of(self.address(address)).any(|queue| is_size(text(&queue["ring-size"])))
    }

    /// Returns the diverts that a message can pass from an address on.
    pub(super) fn diverts(self, address: &str, send: &Json) -> Vec<&'a Json> {
        let mut passed = Vec::new();
        for divert in self.installed("divert") {
            if divert["from"] == address && accepts(divert, send) {
                passed.push(divert);
                passed.extend(self.diverts(text(&divert["to"]), send));
            }
        }
        passed
    }

    /// Returns an address, and those that a message can reach from there.
    pub(super) fn reach(self, address: &'a str, send: &Json) -> Vec<&'a str> {
        let targets = self
            .diverts(address, send)
            .into_iter()
            .map(|divert| text(&divert["to"]));
        targets.chain([address]).collect()
    }
}

fn segments(name: &str) -> Vec<&str> {
    name.split('.').collect()
}

fn matches(pattern: &[&str], name: &[&str]) -> bool {
    match (pattern, name) {
        (["#", rest @ ..], _) => (0..=name.len()).any(|skipped| matches(rest, &name[skipped..])),
        ([first, rest @ ..], [segment, tail @ ..]) => {
            (*first == "*" || first == segment) && matches(rest, tail)
        }
        _ => pattern.is_empty() && name.is_empty(),
    }
}
