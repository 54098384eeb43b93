//! Decides whether the import has reported a difference, and recognizes the intended ones of imports.

use packhorse_regex::Regex;
use serde_json::Value as Json;

use super::definitions::{PERMISSION_FIELDS, RESTRICTED_USERS, entry_for};
use super::names::unsupported_expression;
use super::policies::UNSUPPORTED_POLICY;
use crate::differential::compare::{Difference, Observed};
use crate::differential::import::Review;
use crate::differential::script::Script;

const ACCESS_REFUSED: u64 = 403;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Access {
    Allowed,
    Refused,
    /// The step failed for another reason than a permission.
    Failed,
}

impl Access {
    pub(super) fn of(step: &Json, observation: &Json) -> Access {
        if observation["connection"] == "refused" {
            return Access::Refused;
        }

        let channel = step["on"].as_str().unwrap_or_default();
        match observation[channel]["closed"].as_u64() {
            None => Access::Allowed,
            Some(ACCESS_REFUSED) => Access::Refused,
            Some(_) => Access::Failed,
        }
    }
}

/// Returns the user of a step, unless that is the host's owner.
pub(super) fn restricted_user(step: &Json) -> Option<&'static str> {
    let channel = step["on"].as_str()?;
    RESTRICTED_USERS
        .into_iter()
        .find(|user| channel.starts_with(user))
}

pub(super) fn review(script: &Script, observed: &Observed, difference: &Difference) -> Review {
    if widens_a_right(script, observed) {
        Review::WidenedRight
    } else if lacks_reported_right(&observed.report, difference) {
        Review::Reported("a permission is left out")
    } else if lacks_reported_limit(script, &observed.report, difference) {
        Review::Reported("a policy is left out")
    } else {
        Review::Unreported
    }
}

/// Looks at all steps, so that an excused difference cannot hide a later one of this kind.
fn widens_a_right(script: &Script, observed: &Observed) -> bool {
    script.steps.iter().enumerate().any(|(position, step)| {
        restricted_user(step).is_some()
            && Access::of(step, &observed.peer[position]) == Access::Refused
            && Access::of(step, &observed.ours[position]) == Access::Allowed
    })
}

/// Recognizes a refusal by Packhorse, if the report names a permission that the step needs.
fn lacks_reported_right(report: &[String], difference: &Difference) -> bool {
    let step = &difference.step;
    let Some(user) = restricted_user(step) else {
        return false;
    };
    if Access::of(step, &difference.ours) != Access::Refused
        || Access::of(step, &difference.peer) == Access::Refused
    {
        return false;
    }

    needed_permissions(step).into_iter().any(|(field, name)| {
        let subject = format!("permission {field} of user \"{user}\": ");
        let mut reasons = report.iter().filter_map(|line| line.strip_prefix(&subject));

        // A line is about either one exchange or the whole expression.
        reasons.any(|reason| match reason.strip_prefix("exchange ") {
            Some(rest) => rest.starts_with(&name.to_string()),
            None => true,
        })
    })
}

/// Returns the queue or exchange that a step is about. For a binding, that is the destination.
fn target(step: &Json) -> &Json {
    step.get("queue")
        .or(step.get("destination"))
        .unwrap_or(&step["exchange"])
}

/// Returns the fields of a permission that a step needs, each with the name that it must match.
fn needed_permissions(step: &Json) -> Vec<(&'static str, &Json)> {
    let target = target(step);
    let arguments = &step["arguments"];
    let route = arguments
        .get("x-dead-letter-exchange")
        .or(arguments.get("alternate-exchange"));

    match (step["do"].as_str().unwrap_or_default(), route) {
        _ if step["passive"] == true => PERMISSION_FIELDS.map(|field| (field, target)).into(),
        ("publish", _) => vec![("write", target)],
        ("get" | "consume" | "purge", _) => vec![("read", target)],
        ("bind" | "unbind", _) => vec![("read", &step["exchange"]), ("write", target)],
        (_, Some(route)) => vec![("configure", target), ("read", target), ("write", route)],
        (_, None) => vec![("configure", target)],
    }
}

/// Recognizes more messages in the one queue whose length a reported policy limits.
fn lacks_reported_limit(script: &Script, report: &[String], difference: &Difference) -> bool {
    let subject = format!("policy \"{UNSUPPORTED_POLICY}\": ");
    if !report.iter().any(|line| line.starts_with(&subject)) {
        return false;
    }

    let mut queues = difference.ours["queues"].as_object().into_iter().flatten();
    queues.any(|(queue, counts)| {
        let pattern = unsupported_expression(queue);
        let is_limited = script
            .installation()
            .any(|step| step["item"]["pattern"] == pattern);
        is_limited && counts[0].as_u64() > difference.peer["queues"][queue][0].as_u64()
    })
}

/// Recognizes the refusal of a passive declaration, if none of the user's expressions matches the name.
pub(in crate::differential) fn hides_a_name(script: &Script, difference: &Difference) -> bool {
    let step = &difference.step;
    let Some(user) = restricted_user(step) else {
        return false;
    };
    if step["passive"] != true || Access::of(step, &difference.ours) != Access::Refused {
        return false;
    }

    let name = target(step).as_str().unwrap_or_default();
    let matches = |expression: &Json| match expression.as_str() {
        None | Some("") => false,
        Some(text) => Regex::new(text).is_ok_and(|regex| regex.is_match(name) == Ok(true)),
    };
    !script
        .installation()
        .filter(|entry| entry["list"] == "permissions" && entry["item"]["user"] == user)
        .any(|entry| {
            PERMISSION_FIELDS
                .iter()
                .any(|field| matches(&entry["item"][field]))
        })
}

/// Recognizes an accepted declaration that differs from a quorum queue of the file only in lacking the type.
pub(in crate::differential) fn accepts_a_missing_type(
    script: &Script,
    difference: &Difference,
) -> bool {
    let step = &difference.step;
    if step["do"] != "declare" || !step["arguments"]["x-queue-type"].is_null() {
        return false;
    }

    let mut with_type = step.clone();
    with_type["arguments"]["x-queue-type"] = "quorum".into();
    script.steps.contains(&entry_for(&with_type))
        && Access::of(step, &difference.peer) == Access::Failed
        && Access::of(step, &difference.ours) == Access::Allowed
}

#[cfg(test)]
mod tests {
    use super::super::SUITE;
    use super::*;
    use crate::differential::compare::{Verdict, judge};
    use serde_json::json;

    /// Judges two publishes to the exchange `x`, given which of them each broker refuses.
    fn is_excused(line: &str, peer: [bool; 2], ours: [bool; 2]) -> bool {
        let observe = |is_refused| {
            if is_refused {
                json!({"u1": {"closed": 403}})
            } else {
                json!({})
            }
        };

        let script = Script::new(vec![
            json!({"do": "publish", "on": "u1", "exchange": "x"});
            2
        ]);
        let observed = Observed {
            peer: peer.map(observe).into(),
            ours: ours.map(observe).into(),
            report: vec![line.into()],
        };

        let verdict = judge(&script, &observed, SUITE.intended, SUITE.importer);
        !matches!(verdict, Verdict::Differ(_))
    }

    #[test]
    fn a_report_excuses_only_the_refusal_that_it_names() {
        let excuses = |line| is_excused(line, [false; 2], [true; 2]);

        assert!(excuses(r#"permission write of user "u": unsupported"#));
        assert!(excuses(
            r#"permission write of user "u": exchange "x" is left out"#
        ));
        assert!(!excuses(
            r#"permission write of user "u": exchange "y" is left out"#
        ));
        assert!(!excuses(r#"permission read of user "u": unsupported"#));
        assert!(!excuses(r#"permission write of user "v": unsupported"#));
    }

    #[test]
    fn no_report_excuses_a_widened_right() {
        let line = r#"permission write of user "u": unsupported"#;

        assert!(!is_excused(line, [true; 2], [false; 2]));
        assert!(!is_excused(line, [false, true], [true, false]));
    }
}
