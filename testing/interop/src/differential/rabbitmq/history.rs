//! What a script has done up to a difference, as far as its steps tell.

use serde_json::Value as Json;

use super::super::compare::Difference;
use super::super::script::Script;
use super::topology::{Queue, SHORT_TTL_MS};

/// The steps up to and including the one whose observations differ.
pub(super) struct History<'a>(&'a [Json]);

impl<'a> History<'a> {
    pub(super) fn new(script: &'a Script, difference: &Difference) -> History<'a> {
        let end = script.steps.len().min(difference.position + 1);
        History(&script.steps[..end])
    }

    /// Returns the steps that precede the latest restart, if there was one.
    pub(super) fn before_restart(&self) -> Option<History<'a>> {
        let restart = self.0.iter().rposition(|step| step["do"] == "restart")?;
        Some(History(&self.0[..restart]))
    }

    pub(super) fn steps(&self, verb: &'a str) -> impl Iterator<Item = &'a Json> {
        self.0.iter().filter(move |step| step["do"] == verb)
    }

    /// Returns the steps after which a channel may hold unacknowledged messages.
    pub(super) fn holds(&self) -> impl Iterator<Item = &'a Json> {
        let receives = self.steps("consume").chain(self.steps("get"));
        receives.filter(|step| step["no_ack"] != true)
    }

    /// Returns each queue as it was first declared.
    pub(super) fn queues(&self) -> Vec<Queue> {
        let mut queues: Vec<Queue> = Vec::new();
        for step in self.steps("declare") {
            let name = step["queue"].as_str().unwrap_or_default();
            if queues.iter().all(|queue| queue.name != name) {
                let bindings = self.steps("bind").filter(|bind| bind["queue"] == name);
                queues.push(Queue {
                    name: name.into(),
                    declaration: step.clone(),
                    bindings: bindings.cloned().collect(),
                });
            }
        }
        queues
    }

    pub(super) fn queue(&self, name: &str) -> Option<Queue> {
        self.queues().into_iter().find(|queue| queue.name == name)
    }

    /// Returns the queue whose dead letters go to `target`.
    pub(super) fn source_of(&self, target: &Queue) -> Option<Queue> {
        self.queues().into_iter().find(|source| {
            let exchange = source.argument("x-dead-letter-exchange");
            if exchange == "" {
                *source.argument("x-dead-letter-routing-key") == target.name
            } else {
                target
                    .bindings
                    .iter()
                    .any(|bind| bind["exchange"] == *exchange)
            }
        })
    }

    pub(super) fn has_transient_messages(&self) -> bool {
        self.steps("publish")
            .any(|step| step["properties"]["delivery_mode"] != 2)
    }

    /// Returns whether messages can expire in a queue before the script ends.
    pub(super) fn expires_messages(&self, queue: &Queue) -> bool {
        let is_short = |ttl: &Json| ttl.as_u64().is_some_and(|ms| ms <= SHORT_TTL_MS.into());
        is_short(queue.argument("x-message-ttl"))
            || self
                .steps("publish")
                .any(|step| is_short(&step["properties"]["expiration"]))
    }
}
