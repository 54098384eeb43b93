//! Setting retention, and replaying, restoring and erasing retained messages.

use super::queues::on_queue;
use super::{Action, FLAG, Input, Kind, Notice};
use crate::console::form::{Fields, url};
use crate::console::format::Number;
use crate::console::visit::Visit;
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::routes;
use crate::service::{Draft, Field, Untyped, body_field};
use crate::values::format_time;
use packhorse_api::field;
use packhorse_api::retention::{EraseArguments, ReplayArguments};
use packhorse_api::settings::Settings;
use std::time::Duration;

/// How long an operation may run before its progress is shown instead of its result.
const WAIT_MS: &str = "3000";
const RETAIN: Field<Settings> = Field::setting("retain_ms");
const RETAIN_BYTES: Field<Settings> = Field::setting("retain_bytes");

pub(super) async fn retain(visit: &Visit) -> Result<Action<Settings>, Problem> {
    let queue = visit
        .get(routes::get_queue(visit.query.get("name")))
        .await?;
    let current = |field: Field<Settings>| queue.settings.0.get(field.name())?.as_u64();
    let period =
        current(RETAIN).map(|ms| humantime::format_duration(Duration::from_millis(ms)).to_string());
    let size = current(RETAIN_BYTES).map(|bytes| bytes.to_string());

    Ok(Action {
        title: format!("Change the retention of {}", queue.name),
        consequence:
            "The queue keeps each persistent message that leaves it, for traces and replays.".into(),
        button: "Save",
        inputs: vec![
            Input::new(RETAIN, "Keep for", Kind::Duration)
                .value(period.unwrap_or_default())
                .hint("Such as 24h, or 0 for off. Messages that are already retained keep their deadlines."),
            Input::new(RETAIN_BYTES, "Maximum size", Kind::Size)
                .value(size.unwrap_or_default())
                .hint("Such as 10 GiB. Empty for the default."),
        ],
        has_impact: true,
        done: "Retention changed",
        back: visit.query.forward("/console/retained", &["name"]),
        ..Action::new(routes::update_queue(&queue.name))
    })
}

/// Adds the inputs for `since`, `until`, `outcome` and `selector`, with the values of the query.
fn add_filters<B>(action: &mut Action<B>, query: &Fields, fields: [Field<B>; 4]) {
    let labels = [
        (
            "Since",
            "When they left the queue, such as 1h or yesterday 14:30. Local time, or UTC without JavaScript.",
        ),
        ("Until", "Empty for now."),
        ("Outcome", "Such as acknowledged. Empty for all."),
        ("Selector", "Such as region = 'eu'."),
    ];
    for (field, (label, hint)) in fields.into_iter().zip(labels) {
        let input = Input::new(field, label, Kind::Text).hint(hint);
        add_prefilled(action, query, input);
    }
}

/// Adds an input with the value that the query has for it.
fn add_prefilled<B>(action: &mut Action<B>, query: &Fields, input: Input<B>) {
    // An unchanged input adds nothing to the body.
    let value = query.get(input.name);
    if !value.is_empty() {
        action.body.set(input.field(), value);
    }
    action.inputs.push(input.value(value));
}

fn search<B>(field: Field<B>) -> Input<B> {
    Input::new(field, "Text in the body", Kind::Text).hint("In any case. Empty for all.")
}

fn target() -> Input<ReplayArguments> {
    Input::new(body_field!(ReplayArguments.to), "Target queue", Kind::Text)
        .hint("Empty for the same queue.")
}

const REPLAY_FILTERS: [Field<ReplayArguments>; 4] = [
    body_field!(ReplayArguments.since),
    body_field!(ReplayArguments.until),
    body_field!(ReplayArguments.outcome),
    body_field!(ReplayArguments.selector),
];

pub(super) fn replay(query: &Fields) -> Action<ReplayArguments> {
    let mut action = Action {
        title: format!("Replay messages of {}?", query.get("name")),
        consequence: "Copies go to the end of the queue, in their original order and marked as \
                      replayed. Consumers will process them again."
            .into(),
        button: "Replay",
        dry_run: Some(body_field!(ReplayArguments.dry_run)),
        done: "Replayed",
        back: query.forward("/console/retained", &["name"]),
        ..Action::new(routes::replay(query.get("name")).query("wait", WAIT_MS))
    };

    let sequence = query.get("sequence");
    if sequence.is_empty() {
        add_filters(&mut action, query, REPLAY_FILTERS);
        add_prefilled(
            &mut action,
            query,
            search(body_field!(ReplayArguments.search)),
        );
    } else {
        action.title = format!("Replay message {sequence} of {}?", query.get("name"));
        action.consequence = "A copy of this message goes to the end of the queue, marked as \
                              replayed. A consumer will process it again."
            .into();
        action.dry_run = None;
        action
            .body
            .set(body_field!(ReplayArguments.sequences), vec![sequence]);
    }
    add_prefilled(&mut action, query, target());

    let hint =
        "With no, a message is skipped while its copy from an earlier replay is in the target.";
    let again = Input::new(body_field!(ReplayArguments.again), "Send again", FLAG);
    action.inputs.push(again.hint(hint).value("no"));
    action
}

pub(super) fn restore(query: &Fields, form: &Fields) -> Action<ReplayArguments> {
    let mut action = Action {
        title: format!("Restore {}?", query.get("name")),
        consequence: "What was purged or deleted goes back to the end of the queue. A deleted \
                      queue returns with its settings and bindings."
            .into(),
        button: "Restore",
        done: "Restored",
        ..on_queue(query, |queue| routes::restore(queue).query("wait", WAIT_MS))
    };
    add_filters(&mut action, query, REPLAY_FILTERS);
    add_prefilled(&mut action, query, target());
    for input in &mut action.inputs {
        input.advanced = input.value.is_empty() && input.name != field!(ReplayArguments.since);
    }
    if let Some(removal) = query.find("removal") {
        action
            .body
            .set(body_field!(ReplayArguments.removal), removal);
    }

    // A deleted queue has no page until it is restored under its own name.
    if form.find("to") != Some("") {
        action.back = "/console/queues".into();
    }
    action
}

pub(super) fn erase(query: &Fields) -> Action<EraseArguments> {
    let mut action = Action {
        title: format!("Erase retained messages of {}?", query.get("name")),
        consequence: "They can no longer be traced, replayed or restored. Without a condition, \
                      all are erased. Waiting messages stay."
            .into(),
        button: "Erase",
        destructive: true,
        dry_run: Some(body_field!(EraseArguments.dry_run)),
        done: "Erased",
        back: query.forward("/console/retained", &["name"]),
        ..Action::new(routes::erase_retained(query.get("name")).query("wait", WAIT_MS))
    };

    let filters = [
        body_field!(EraseArguments.since),
        body_field!(EraseArguments.until),
        body_field!(EraseArguments.outcome),
        body_field!(EraseArguments.selector),
    ];
    add_filters(&mut action, query, filters);
    add_prefilled(
        &mut action,
        query,
        search(body_field!(EraseArguments.search)),
    );
    action.body.set(body_field!(EraseArguments.all), true);
    action
}

/// Converts the times in the body of a replay, a restore or an erasure from the browser's zone.
pub(super) fn convert_period(visit: &Visit, body: &mut Draft<Untyped>) {
    for name in [field!(ReplayArguments.since), field!(ReplayArguments.until)] {
        let field = Field::unchecked(name);
        if let Some(typed) = body.get(field).as_str() {
            body.set(field, visit.zone.for_api(typed));
        }
    }
}

/// After a permanent removal, says what is still kept of the messages that had left before.
pub(super) async fn add_remains(visit: &Visit, form: &Fields, notice: &mut Notice) {
    if form.get(Permanence::PARAMETER) != "yes" {
        return;
    }

    let request = routes::count_retained(visit.query.get("name"));
    if let Ok(space) = visit.get(request).await
        && space.retained > 0
    {
        notice.is_warning = true;
        notice.text += &format!(
            " Still retained from before: {}, {}; {} of them restorable. To free that space, use \
             Erase on the page of the retained messages.",
            space.retained.of("message"),
            space.retained_bytes.as_size(),
            space.restorable.grouped()
        );
    }
}

/// Adds the choice of a permanent removal to an action that can be undone, and applies it.
pub(super) async fn offer_undo(visit: &Visit, name: &str, form: &Fields, action: &mut Action) {
    if !matches!(
        name.split_once('-'),
        Some((
            "purge" | "delete",
            "queue" | "messages" | "topic" | "subscription"
        ))
    ) {
        return;
    }

    let hint = "With no, the messages can be restored under Queues, by default for an hour.";
    action
        .inputs
        .push(Input::named(Permanence::PARAMETER, "Permanent", FLAG).hint(hint));
    if form.get(Permanence::PARAMETER) == "yes" {
        action.request = action.request.clone().flag(Permanence::PARAMETER);
        return;
    }

    // After earlier removals, the next page also offers to undo only this one.
    let is_submitted = form.find(Permanence::PARAMETER).is_some();
    let request = routes::list_restorable().query("queue", visit.query.get("name"));
    if is_submitted
        && let Ok(before) = visit.get(request).await
        && before.removals.iter().any(|removal| !removal.deleted)
    {
        action.back = url(
            &action.back,
            &[("undo_since", &format_time(before.next_since_ms))],
        );
    }
}
