//! `/api/queues`.

use super::Call;
use super::rates::MIN_INTERVAL;
use crate::api::refusal;
use crate::bounds::Bounds;
use crate::exchanges::{DeclarationArguments, declarations, show_arguments, show_ignored};
use crate::forwards::ask_as;
use crate::permanence::Permanence;
use crate::problem::Problem;
use crate::routes;
use axum::http::StatusCode;
use packhorse_api::queues::{Counts, Queue};
use packhorse_broker::{Command, PolicyCommand, QueueDeclaration, Reply, RoutingCommand};
use packhorse_import::rabbitmq::is_plain_argument;
use packhorse_model::{FullName, Host, is_system_queue};
use serde_json::{Map, Value, json};

/// Returns RabbitMQ's message counts. They omit delayed messages, which RabbitMQ keeps outside the
/// queue.
pub(super) fn depths(counts: &Counts) -> Value {
    let ready = counts.ready + counts.moving;
    let unacknowledged = counts.acquired + counts.removing;
    json!({
        "messages": ready + unacknowledged,
        "messages_ready": ready,
        "messages_unacknowledged": unacknowledged,
    })
}

pub(super) async fn fetch_one(call: &Call, name: &str) -> Result<Queue, Problem> {
    call.get(routes::get_queue(&format!("queue://{name}")))
        .await
}

pub(super) async fn fetch(call: &Call, prefix: Option<&str>) -> Result<Vec<Queue>, Problem> {
    let mut all = call
        .list(routes::list_queues(), prefix.unwrap_or_default())
        .await?;
    all.retain(|queue| {
        !is_system_queue(&queue.name)
            && prefix.is_none_or(|prefix| FullName::parse(&queue.name).is_in(prefix))
    });
    Ok(all)
}

fn show(call: &Call, queue: &Queue, declared: Option<&QueueDeclaration>) -> Value {
    let all = declared
        .map(|declaration| show_arguments(&declaration.arguments))
        .unwrap_or_default();
    let kind = all
        .get("x-queue-type")
        .or(all.get("queue-type"))
        .cloned()
        .unwrap_or("classic".into());

    let (mut arguments, policy): (Map<_, _>, Map<_, _>) = all
        .into_iter()
        .partition(|(name, _)| name.starts_with("x-"));
    let ignored = declared.and_then(|declaration| show_ignored(&declaration.ignored_arguments));
    arguments.extend(ignored.unwrap_or_default());

    let mut shown = json!({
        "name": FullName::parse(&queue.name).local(),
        "vhost": Host::of(&queue.name).name(),
        "node": call.app().node.name,
        "type": kind,
        "durable": declared.is_none_or(|declaration| declaration.durable),
        "auto_delete": declared.is_some_and(|declaration| declaration.auto_delete),
        "exclusive": declared.is_some_and(|declaration| declaration.exclusive),
        "arguments": arguments,
        "effective_policy_definition": policy,
        "state": if queue.counts.blocked_producers > 0 { "flow" } else { "running" },
        "consumers": queue.counts.consumers,
        "message_bytes": queue.counts.bytes,
        "message_stats": call.server.rates.show(&queue.name, &queue.counts),
    });

    // Without this field, NServiceBus assumes that there is no limit, and does not lift it.
    if kind == "quorum" {
        let max_deliveries = queue.settings.0.get("max_deliveries");
        shown["delivery_limit"] = match max_deliveries.and_then(Value::as_u64) {
            Some(deliveries @ 1..) => (deliveries - 1).into(),
            _ => "unlimited".into(),
        };
    }

    for (key, count) in depths(&queue.counts).as_object().into_iter().flatten() {
        shown[key] = count.clone();

        // The broker keeps no history, so the only sample is the present one.
        if call.query.given("lengths_age").is_some() {
            let sample = json!({ "sample": count, "timestamp": crate::node::wall_ms() });
            shown[format!("{key}_details")] = json!({ "samples": [sample] });
        }
    }
    shown
}

async fn show_all(call: &Call, queues: &[Queue]) -> Result<Vec<Value>, Problem> {
    let declared = declarations(
        call.app(),
        queues.iter().map(|queue| queue.name.clone()).collect(),
    )
    .await?;
    let mut shown: Vec<_> = queues
        .iter()
        .zip(declared)
        .map(|(queue, declared)| show(call, queue, declared.as_ref()))
        .collect();
    super::policies::add_applied(call, &mut shown, PolicyCommand::OfQueues).await?;
    Ok(shown)
}

pub(super) async fn list(call: &Call, host: Option<&str>) -> Result<Vec<Value>, Problem> {
    let prefix = call.scope(host).await?;
    let mut all = fetch(call, prefix.as_deref()).await?;
    let counts = all.iter().map(|queue| (&*queue.name, &queue.counts));
    if call.server.rates.begin(counts) {
        tokio::time::sleep(MIN_INTERVAL).await;
        all = fetch(call, prefix.as_deref()).await?;
    }
    show_all(call, &all).await
}

pub(super) async fn get(call: &Call, name: &str) -> Result<Value, Problem> {
    let mut queue = fetch_one(call, name).await?;
    if call.server.rates.begin([(name, &queue.counts)]) {
        tokio::time::sleep(MIN_INTERVAL).await;
        queue = fetch_one(call, name).await?;
    }
    Ok(show_all(call, &[queue]).await?.remove(0))
}

/// Returns the full name of a queue, unless the queue is exclusive. As in RabbitMQ, that applies to
/// administrators too.
pub(super) async fn qualify_shared(call: &Call, host: &str, name: &str) -> Result<String, Problem> {
    let full_name = call.qualify(host, name).await?;

    // An administrator who is excluded from the host can see its queues, but not use them.
    let access = call.app().node.access();
    access.authorize_host(call.caller.principal(), Host::of(&full_name).prefix())?;

    // A user without any right on the queue learns nothing about it, and is refused by the
    // operation itself.
    let is_visible =
        crate::exchanges::has_any_right(call.app(), call.caller.principal(), &full_name);

    let declared = declarations(call.app(), vec![full_name.clone()]).await?;
    if is_visible && declared.iter().flatten().any(|queue| queue.exclusive) {
        let detail =
            format!("cannot obtain exclusive access to locked queue '{name}' in vhost '{host}'");
        return Err(Problem::bad("queue-locked", detail));
    }
    Ok(full_name)
}

pub(super) async fn declare(call: &Call, name: String) -> Result<StatusCode, Problem> {
    let (arguments, mut ignored_arguments): (Map<_, _>, Map<_, _>) = call
        .arguments()
        .into_iter()
        .partition(|(name, _)| name.starts_with("x-"));
    ignored_arguments.retain(|name, value| is_plain_argument(name, value));

    let given = DeclarationArguments {
        durable: Some(call.flag("durable", true)?),
        auto_delete: call.flag("auto_delete", false)?,
        arguments,
        ignored_arguments,
    };

    let status = fetch_one(call, &name)
        .await
        .map_or(StatusCode::CREATED, |_| StatusCode::OK);
    let command = RoutingCommand::QueueDeclare(name, given.read()?);
    ask_as(call.app(), &call.caller, command).await?;
    Ok(status)
}

pub(super) async fn delete(call: &Call, name: String) -> Result<StatusCode, Problem> {
    let if_unused = call.query.flag("if-unused")?;
    let if_empty = call.query.flag("if-empty")?;
    fetch_one(call, &name).await?;

    let command = RoutingCommand::QueueDelete {
        name,
        if_unused,
        if_empty,
    };
    remove(call, command).await
}

pub(super) async fn purge(call: &Call, name: String) -> Result<StatusCode, Problem> {
    fetch_one(call, &name).await?;
    remove(call, RoutingCommand::QueuePurge(name)).await
}

/// Runs a purge or a deletion so that it can be undone.
async fn remove(call: &Call, command: RoutingCommand) -> Result<StatusCode, Problem> {
    let command = Command::Routing(command);
    let command = Permanence::default().apply(call.app(), command, &Bounds::default());
    match call.app().ask(call.caller.command(command)).await? {
        Reply::Routing(_) => Ok(StatusCode::OK),
        other => Err(refusal(other)),
    }
}
