//! Recognizes the intended differences in how many messages a restart leaves in each queue.
//!
//! In all of them RabbitMQ removes messages that Packhorse keeps. One restart can show several, each in its own queues.

use serde_json::Value as Json;

use super::super::compare::Difference;
use super::super::script::Script;
use super::history::History;
use super::recognizers::counts_fewer_deliveries;
use super::topology::Queue;

#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Attempt,
    TransientLetters,
    Excess,
    LateLetters,
}

pub(super) fn spares_an_attempt(script: &Script, difference: &Difference) -> bool {
    has_cause(script, difference, Cause::Attempt) || counts_fewer_deliveries(script, difference)
}

pub(super) fn keeps_transient_letters(script: &Script, difference: &Difference) -> bool {
    has_cause(script, difference, Cause::TransientLetters)
}

pub(super) fn keeps_the_excess(script: &Script, difference: &Difference) -> bool {
    has_cause(script, difference, Cause::Excess)
}

pub(super) fn keeps_late_letters(script: &Script, difference: &Difference) -> bool {
    has_cause(script, difference, Cause::LateLetters)
}

/// Returns whether only the counts of ready messages differ, each for a known cause, and at least one for `wanted`.
fn has_cause(script: &Script, difference: &Difference, wanted: Cause) -> bool {
    if difference.step["do"] != "restart"
        || without_ready_counts(&difference.peer) != without_ready_counts(&difference.ours)
    {
        return false;
    }

    let restart = Restart {
        history: History::new(script, difference),
        difference,
    };
    let queues = restart.history.queues();
    let differing = queues.iter().filter(|queue| restart.surplus(queue) != 0);
    let causes: Option<Vec<Cause>> = differing.map(|queue| restart.cause(queue)).collect();

    causes.is_some_and(|causes| causes.contains(&wanted))
}

fn without_ready_counts(observation: &Json) -> Json {
    let mut rest = observation.clone();
    if let Some(Json::Object(queues)) = rest.get_mut("queues") {
        for counts in queues.values_mut() {
            counts[0] = Json::Null;
        }
    }
    rest
}

fn ready(observation: &Json, queue: &Queue) -> i64 {
    observation["queues"][&queue.name][0].as_i64().unwrap_or(0)
}

struct Restart<'a> {
    history: History<'a>,
    difference: &'a Difference,
}

impl Restart<'_> {
    /// Returns how many more messages a queue has in Packhorse.
    fn surplus(&self, queue: &Queue) -> i64 {
        ready(&self.difference.ours, queue) - ready(&self.difference.peer, queue)
    }

    fn cause(&self, queue: &Queue) -> Option<Cause> {
        let surplus = self.surplus(queue);
        let source = self.history.source_of(queue);

        // The letters that only RabbitMQ has must still be in their source here.
        if surplus < 0 {
            let source = source.filter(|source| self.surplus(source) >= -surplus)?;
            return self.cause_in_source(&source);
        }

        match source {
            Some(source) if source.is_quorum() => self.cause_in_target(&source, queue),
            _ => self.cause_in_source(queue),
        }
    }

    fn cause_in_target(&self, source: &Queue, target: &Queue) -> Option<Cause> {
        if !target.is_quorum() && self.history.has_transient_messages() {
            return Some(Cause::TransientLetters);
        }
        if source.has_limit() && self.may_be_held(source) {
            return Some(Cause::LateLetters);
        }
        None
    }

    fn may_be_held(&self, queue: &Queue) -> bool {
        self.history.holds().any(|step| step["queue"] == queue.name)
    }

    fn cause_in_source(&self, queue: &Queue) -> Option<Cause> {
        if !self.may_be_held(queue) {
            return None;
        }

        if queue.is_quorum() && !queue.argument("x-delivery-limit").is_null() {
            return Some(Cause::Attempt);
        }

        let limit = queue.argument("x-max-length").as_i64();
        let is_trimmed = limit.is_none_or(|limit| ready(&self.difference.peer, queue) == limit);
        if queue.rejects_when_full() && is_trimmed {
            return Some(Cause::Excess);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Restarts with a queue `q` that has these arguments, and its dead-letter queue. The counts are of these two.
    fn causes(mut arguments: Json, peer: [u32; 2], ours: [u32; 2]) -> [bool; 3] {
        arguments["x-dead-letter-exchange"] = "".into();
        arguments["x-dead-letter-routing-key"] = "dead".into();
        let script = Script::new(vec![
            json!({"do": "declare", "queue": "dead"}),
            json!({"do": "declare", "queue": "q", "arguments": arguments}),
            json!({"do": "publish", "key": "q"}),
            json!({"do": "consume", "queue": "q"}),
            json!({"do": "restart"}),
        ]);

        let observe = |[source, dead]: [u32; 2]| json!({"queues": {"q": [source], "dead": [dead]}});
        let difference = Difference {
            position: 4,
            step: script.steps[4].clone(),
            peer: observe(peer),
            ours: observe(ours),
            lost: Vec::new(),
        };
        [spares_an_attempt, keeps_transient_letters, keeps_the_excess]
            .map(|recognizes| recognizes(&script, &difference))
    }

    #[test]
    fn each_cause_needs_its_kind_of_queue() {
        let quorum = || json!({"x-queue-type": "quorum", "x-delivery-limit": 1});
        let rejecting = || json!({"x-overflow": "reject-publish", "x-max-length": 2});

        assert_eq!(causes(quorum(), [0, 3], [3, 0]), [true, false, false]);
        assert_eq!(causes(quorum(), [0, 0], [0, 3]), [false, true, false]);
        assert_eq!(causes(rejecting(), [2, 3], [5, 0]), [false, false, true]);
        assert_eq!(causes(rejecting(), [1, 3], [4, 0]), [false; 3]);
        assert_eq!(causes(json!({}), [0, 0], [3, 3]), [false; 3]);
    }

    #[test]
    fn no_cause_explains_a_missing_message() {
        let quorum = || json!({"x-queue-type": "quorum", "x-delivery-limit": 1});

        assert_eq!(causes(quorum(), [3, 0], [2, 0]), [false; 3]);
        assert_eq!(causes(quorum(), [0, 3], [2, 0]), [false; 3]);
    }
}
