//! The intended differences from ActiveMQ Classic, in the order of `docs/migration/differences.md`.
//!
//! The rules hold Packhorse to what the application has really done with each message. `Histories.java` defines those events.

use serde_json::Value as Json;

use super::super::compare::{Difference, HISTORY, without};
use super::super::intended::{Handling, Intended, avoided, explained};
use super::super::script::Script;
use super::lists::{Lists, count_events, has_event};

pub(super) const DIFFERENCES: &[Intended] = &[
    Intended {
        name: "The delivery count of a message that has returned to the broker",
        handling: Handling::Isolated(|_, difference| {
            only_counts_differ(difference) && has_right_counts(difference, Doubts::Ignored)
        }),
    },
    Intended {
        name: "A consumer ends, and the client does not say which messages the application saw",
        handling: Handling::Isolated(|_, difference| {
            only_counts_differ(difference) && has_right_counts(difference, Doubts::Counted)
        }),
    },
    explained(
        "The order of messages that have returned",
        |script, difference| explains(script, difference, returned_message_has_overtaken),
    ),
    explained(
        "With `messagePrioritySupported`, the client settles messages that it has reordered",
        |script, difference| explains(script, difference, range_was_reordered),
    ),
    explained(
        "A range is acknowledged while a message of a higher priority is prefetched",
        |script, difference| explains(script, difference, range_was_ambiguous),
    ),
    explained(
        "A consumer with a small prefetch holds unacknowledged messages",
        |script, difference| explains(script, difference, classic_has_stalled),
    ),
    Intended {
        name: "A send to another connection's temporary destination that has ended",
        handling: Handling::Isolated(refusal_is_standard),
    },
    avoided("A branch receives messages, and is then resumed or joined"),
    avoided("A commit has messages of several priorities"),
    avoided("Persistent and non-persistent messages share a destination"),
    avoided("A non-persistent message for a durable subscription without a consumer"),
    avoided("Consumers that prefetch compete"),
    avoided("The client gives up on a message of a non-durable subscription"),
    avoided("The client gives up on a non-persistent message"),
    avoided("A message keeps returning, and the client never gives up"),
    avoided(
        "A durable subscription has `noLocal`, and its client id publishes on a later connection",
    ),
    avoided("A restart with a prepared branch that has no persistent work"),
];

/// Recognizes a difference between two lists of messages.
type ListRule = fn(&Script, &Difference, &Lists) -> bool;

const LIST_RULES: [ListRule; 4] = [
    returned_message_has_overtaken,
    range_was_reordered,
    range_was_ambiguous,
    classic_has_stalled,
];

/// Whether a delivery may count that the broker could not rule out.
#[derive(Clone, Copy, PartialEq)]
enum Doubts {
    Ignored,
    Counted,
}

/// The last observation has a list for each queue. `rule` must apply to one, and some rule to each that differs.
fn explains(script: &Script, difference: &Difference, rule: ListRule) -> bool {
    let Some(mut differing) = Lists::of(difference) else {
        return false;
    };
    differing.retain(|lists| lists.first_mismatch().is_some());

    let is_explained = |lists| {
        LIST_RULES
            .iter()
            .any(|rule| rule(script, difference, lists))
    };
    differing
        .iter()
        .any(|lists| rule(script, difference, lists))
        && differing.iter().all(is_explained)
        && has_right_counts(difference, Doubts::Counted)
}

fn only_counts_differ(difference: &Difference) -> bool {
    let fields = ["deliveries", "redelivered", HISTORY];
    without(&difference.peer, &fields) == without(&difference.ours, &fields)
}

/// Returns whether each count of Packhorse agrees with Classic or with the message's history.
fn has_right_counts(difference: &Difference, doubts: Doubts) -> bool {
    let Some(all_lists) = Lists::of(difference) else {
        return false;
    };

    all_lists.iter().all(|lists| {
        lists.ours.iter().all(|message| {
            let agrees = |other| without(other, &[HISTORY]) == without(message, &[HISTORY]);
            lists.peer.iter().any(agrees) || count_fits_history(message, &difference.step, doubts)
        })
    })
}

fn count_fits_history(message: &Json, step: &Json, doubts: Doubts) -> bool {
    let exact = 1 + count_events(message, "RECEIVED") + count_events(message, "RECEIVED_AGAIN");

    let mut highest = exact;
    if doubts == Doubts::Counted {
        highest += count_events(message, "RETURNED_IN_DOUBT");
    }

    // A consumer reports each rollback, but not whether the application has received the message after the last one.
    let history = message[HISTORY].as_array().map_or(&[][..], Vec::as_slice);
    let receipts = Vec::from_iter(
        history
            .iter()
            .filter(|event| *event == "RECEIVED" || *event == "RECEIVED_AGAIN"),
    );
    let unreported = receipts
        .windows(2)
        .filter(|pair| pair[0] == "RECEIVED" && pair[1] == "RECEIVED_AGAIN")
        .count();
    let mut lowest = exact - unreported;

    // A delivery in doubt sets the flag, but need not raise the count of a message that has the flag already.
    if doubts == Doubts::Counted && lowest > 2 {
        lowest = lowest
            .saturating_sub(count_events(message, "HELD_IN_DOUBT"))
            .max(2);
    }

    // A browser also shows a message that a consumer holds, without that delivery.
    if step["do"] == "browse" && lowest > 1 {
        lowest -= 1;
    }

    (lowest..=highest)
        .any(|count| message["deliveries"] == count && message["redelivered"] == (count > 1))
}

/// Classic delivers a returned message before one that has a higher priority or was published earlier.
fn returned_message_has_overtaken(script: &Script, difference: &Difference, lists: &Lists) -> bool {
    let Some(index) = lists.first_mismatch() else {
        return false;
    };
    let (Some(peer), Some(ours)) = (lists.peer.get(index), lists.ours.get(index)) else {
        return false;
    };

    let has_returned = ["RECEIVED", "RETURNED", "RETURNED_IN_DOUBT"]
        .iter()
        .any(|event| has_event(peer, event));
    let has_same_messages = lists.only_on_peer().is_empty() && lists.only_on_ours().is_empty();
    let is_partial = difference.step["count"] == lists.ours.len();

    has_returned && (has_same_messages || is_partial) && is_due_before(&script.steps, ours, peer)
}

fn is_due_before(steps: &[Json], message: &Json, other: &Json) -> bool {
    if message["priority"] != other["priority"] {
        return message["priority"].as_u64() > other["priority"].as_u64();
    }

    match (publication(steps, message), publication(steps, other)) {
        (Some(first), Some(second)) => first < second,
        _ => false,
    }
}

/// The positions of the steps that have put a message into its queue.
#[derive(PartialEq, PartialOrd)]
struct Publication {
    /// Outside a transaction, this is the send.
    commit: usize,
    send: usize,
}

fn publication(steps: &[Json], message: &Json) -> Option<Publication> {
    let send = usize::try_from(message["sentAt"].as_u64()?).ok()?;
    let session = &steps.get(send)?["session"];

    let sets_transaction = [
        "open-session",
        "xa-start",
        "xa-suspend",
        "xa-end",
        "xa-fail",
    ];
    let context = steps[..send].iter().rfind(|step| {
        step["session"] == *session && sets_transaction.iter().any(|verb| step["do"] == *verb)
    })?;

    let mut later = steps[send..].iter();
    let distance = if context["mode"] == "transacted" {
        later.position(|step| step["do"] == "commit" && step["session"] == *session)
    } else if context["do"] == "xa-start" {
        later.position(|step| step["do"] == "xa-commit" && step["branch"] == context["branch"])
    } else {
        Some(0)
    };

    // The client commits the remaining prepared branches after the last step.
    let commit = distance.map_or(steps.len(), |distance| send + distance);
    Some(Publication { commit, send })
}

/// Classic has refused a range, or has applied it to other messages. Packhorse has removed only what the application meant.
fn range_was_reordered(script: &Script, difference: &Difference, lists: &Lists) -> bool {
    if lists.are_dead_letters {
        let sorts = script
            .steps
            .iter()
            .any(|step| step["messagePrioritySupported"] == true);
        return sorts
            && lists
                .ours
                .iter()
                .all(|letter| has_event(letter, "GIVEN_UP"));
    }

    let may_be_gone = |message: &Json| has_event(message, "SETTLED_IN_RANGE");
    let may_be_kept =
        |message: &Json| may_be_gone(message) || has_event(message, "LEFT_OUT_OF_RANGE");
    let only_on_peer = lists.only_on_peer();
    let only_on_ours = lists.only_on_ours();

    // A receive that reaches its count shows only the front of the queue, where one message displaces another.
    let count = &difference.step["count"];
    if *count == lists.ours.len() || *count == lists.peer.len() {
        return only_on_peer.into_iter().any(may_be_gone)
            || only_on_ours.into_iter().any(may_be_kept);
    }

    let has_other_messages = !only_on_peer.is_empty() || !only_on_ours.is_empty();
    has_other_messages
        && only_on_peer.into_iter().all(may_be_gone)
        && only_on_ours.into_iter().all(may_be_kept)
}

/// Packhorse has kept and flagged a settled message, because a client that sorts by priority would have meant another one.
fn range_was_ambiguous(_: &Script, difference: &Difference, lists: &Lists) -> bool {
    let is_in_doubt = |message: &Json| has_event(message, "SETTLED_IN_DOUBT");
    let only_on_peer = lists.only_on_peer();
    let only_on_ours = lists.only_on_ours();
    if lists.are_dead_letters {
        return !only_on_peer.is_empty() && only_on_peer.into_iter().all(is_in_doubt);
    }

    let is_partial = difference.step["count"] == lists.ours.len();
    (is_partial || only_on_peer.is_empty())
        && !only_on_ours.is_empty()
        && only_on_ours
            .into_iter()
            .all(|message| is_in_doubt(message) && message["redelivered"] == true)
}

/// Packhorse delivers the same messages to an open consumer as Classic, and then further ones.
fn classic_has_stalled(script: &Script, _: &Difference, lists: &Lists) -> bool {
    let has_small_prefetch = script
        .steps
        .iter()
        .any(|step| matches!(step["prefetch"].as_u64(), Some(1..=5)));
    let is_new = |message: &Json| !has_event(message, "RECEIVED") || message["redelivered"] == true;

    has_small_prefetch
        && lists.are_of_open_consumer
        && lists.first_mismatch() == Some(lists.peer.len())
        && lists.only_on_ours().into_iter().all(is_new)
}

fn refusal_is_standard(_: &Script, difference: &Difference) -> bool {
    difference.step["do"] == "send"
        && difference.peer["error"] == "DestinationDoesNotExistException"
        && difference.ours["error"] == "InvalidDestinationException"
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn message(sent_at: usize, deliveries: u32, history: &[&str]) -> Json {
        json!({
            "body": format!("message{sent_at}"),
            "sentAt": sent_at,
            "deliveries": deliveries,
            "redelivered": deliveries > 1,
            "history": history,
        })
    }

    /// Returns whether a rule accepts these contents of a queue after two sends.
    fn is_intended(peer: &[&Json], ours: &[&Json]) -> bool {
        let open = json!({"do": "open-session", "session": "s", "mode": "auto"});
        let send = json!({"do": "send", "session": "s"});
        let script = Script::new(vec![open, send.clone(), send]);
        let difference = Difference {
            position: script.steps.len(),
            step: "the end".into(),
            peer: json!({"queue1": peer}),
            ours: json!({"queue1": ours}),
            lost: Vec::new(),
        };

        DIFFERENCES
            .iter()
            .any(|rule| rule.explains(&script, &difference))
    }

    #[test]
    fn a_higher_count_needs_a_receipt_or_a_doubt() {
        let first = message(1, 1, &[]);

        assert!(is_intended(&[&first], &[&message(1, 2, &["RECEIVED"])]));
        assert!(is_intended(
            &[&first],
            &[&message(1, 2, &["RETURNED_IN_DOUBT"])]
        ));
        assert!(!is_intended(&[&first], &[&message(1, 2, &["RETURNED"])]));
    }

    #[test]
    fn a_repeat_must_be_flagged() {
        let history = ["RECEIVED", "HELD_IN_DOUBT"];

        assert!(!is_intended(
            &[&message(1, 2, &history)],
            &[&message(1, 1, &history)]
        ));
    }

    #[test]
    fn only_classic_may_reorder_returned_messages() {
        let first = message(1, 1, &["RETURNED"]);
        let second = message(2, 1, &["RETURNED"]);

        assert!(is_intended(&[&second, &first], &[&first, &second]));
        assert!(!is_intended(&[&first, &second], &[&second, &first]));
    }

    #[test]
    fn a_range_may_remove_only_what_the_application_has_settled() {
        assert!(is_intended(
            &[&message(1, 2, &["RECEIVED", "SETTLED_IN_RANGE"])],
            &[]
        ));
        assert!(!is_intended(&[&message(1, 1, &["LEFT_OUT_OF_RANGE"])], &[]));
    }
}
