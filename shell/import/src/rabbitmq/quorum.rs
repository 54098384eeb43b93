//! Finds the quorum queues of a file, and reports where they behave differently.

use super::{Translator, host, text};
use serde_json::Value;

pub(super) const REQUEUES_TO_FRONT: &str = "without a delivery limit, a requeued message returns to \
    the front of a quorum queue and not to its back, so one that always fails can hold up the \
    others; set a limit and a dead-letter exchange";

const REJECTS: &str = "with reject-publish-dlx, a full quorum queue rejects new messages, whereas \
    RabbitMQ's drops the oldest; set drop-head to keep that";

impl Translator<'_> {
    /// Returns the type of a queue whose entry names none. Its host must be defined already.
    pub(super) fn implied_type(&self, queue: &Value) -> &'static str {
        let can_be_quorum = queue["durable"] != false && queue["auto_delete"] != true;
        if can_be_quorum && self.quorum_hosts.contains(host(queue)) {
            "quorum"
        } else {
            "classic"
        }
    }

    pub(super) fn report_quorum_arguments(&mut self, what: &str, arguments: &Value) {
        self.report_quorum_values(
            what,
            &arguments["x-overflow"],
            &arguments["x-delivery-limit"],
        );
    }

    pub(super) fn report_quorum_policy(&mut self, what: &str, policy: &Value) {
        if matches!(
            text(&policy["apply-to"]),
            "classic_queues" | "exchanges" | "streams"
        ) {
            return;
        }

        let keys = &policy["definition"];
        self.report_quorum_values(what, &keys["overflow"], &keys["delivery-limit"]);
    }

    fn report_quorum_values(&mut self, what: &str, overflow: &Value, delivery_limit: &Value) {
        if overflow == "reject-publish-dlx" {
            self.omit(what, REJECTS);
        }
        if delivery_limit.as_i64().is_some_and(i64::is_negative) {
            self.omit(what, REQUEUES_TO_FRONT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Translation, translate};
    use super::*;
    use serde_json::json;

    fn translated(file: &Value) -> Translation {
        translate(&file.to_string(), None, &Value::Null, &|_| Ok(())).unwrap()
    }

    #[test]
    fn a_queue_without_a_type_has_the_default_of_its_host() {
        for (mut queue, expected) in [
            (json!({}), "quorum"),
            (json!({ "vhost": "other" }), "classic"),
            (json!({ "type": "classic" }), "classic"),
            (json!({ "durable": false }), "classic"),
            (json!({ "auto_delete": true }), "classic"),
        ] {
            queue["name"] = "q".into();
            let host = json!({ "name": "/", "default_queue_type": "quorum" });
            let file = json!({ "vhosts": [host], "queues": [queue] });

            let definitions = translated(&file).definitions;
            assert!(
                definitions.contains(&format!("queue-type = {expected:?}")),
                "{definitions}"
            );
        }
    }

    #[test]
    fn differences_are_reported_only_for_quorum_queues() {
        let arguments = json!({ "x-overflow": "reject-publish-dlx", "x-delivery-limit": -1 });
        let keys = json!({ "overflow": "reject-publish-dlx", "delivery-limit": -1 });

        for (kind, version, expected) in [
            ("classic", "3.13.0", [0, 0]),
            ("quorum", "4.2.5", [2, 2]),
            ("quorum", "3.13.0", [2, 3]),
        ] {
            let file = json!({
                "rabbit_version": version,
                "queues": [{ "name": "q", "type": kind, "arguments": arguments }],
                "policies": [{ "name": "p", "apply-to": format!("{kind}_queues"), "definition": keys }],
            });

            let report = translated(&file).omissions.join("\n");
            let counts = [REJECTS, REQUEUES_TO_FRONT].map(|why| report.matches(why).count());
            assert_eq!(counts, expected, "{report}");
        }
    }
}
