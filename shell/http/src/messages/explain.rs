//! Why a queue or a message does not move. The queue's shard finds the cause; other shards know who
//! is behind it.

#[cfg(test)]
use super::QueuePath;
use super::retention::trace::explain_retained;
use super::sentences::{DiagnosisContext, dead_lettered, finding, quoted};
#[cfg(test)]
use super::single::MessagePath;
use super::single::Subject;
use super::{QueueHandle, dead_letters, open, pause, workers};
use crate::api::{Answer, App, Shared};
use crate::clients::Links;
use crate::exchanges;
use crate::network;
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::http::StatusCode;
use packhorse_access::Role;
use packhorse_api::messages::{Explanation, Finding};
use packhorse_broker::{
    BridgeDirection, BridgeReport, Cause, Command, Diagnosis, LaneFilter, LaneReport, LinkState,
    MessageCommand, MessageReply, MessageReport, NetworkCommand, NetworkReply, Reply,
    RoutingCommand, Scan,
};
use packhorse_model::{Pattern, Sequence, ShardId, sort_by_key};

/// Explain why a queue does not move
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/explain",
    params(QueuePath),
    responses((status = 200, body = Explanation, description = "The cause, and what would move the queue"))
))]
pub(crate) async fn explain_queue(app: Shared, request: ApiRequest) -> Answer<Explanation> {
    explain(&open(app, &request)?, None).await.map(Json)
}

/// Explain why a message does not move
///
/// A message that has left the queue is looked for among the dead letters, and then among the retained messages.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/queues/{name}/messages/{sequence}/explain",
    params(MessagePath),
    responses((status = 200, body = Explanation, description = "Where the message is, and what would move it"))
))]
pub(crate) async fn explain_message(app: Shared, request: ApiRequest) -> Answer<Explanation> {
    let subject = Subject::new(app, &request)?;
    match explain_waiting(subject.clone()).await {
        Err(absence) if absence.status == StatusCode::NOT_FOUND => {
            explain_retained(&subject, absence).await.map(Json)
        }
        result => result,
    }
}

async fn explain_waiting(mut subject: Subject) -> Answer<Explanation> {
    loop {
        if let Some((_, message)) = subject.find(0).await? {
            return explain(&subject.queue, Some(message.sequence))
                .await
                .map(Json);
        }
        if let Some(explanation) = among_dead_letters(&subject).await? {
            return Ok(Json(explanation));
        }
        // A number may also be a message id, so search once more for that.
        if subject.sequence.take().is_none() {
            return Err(subject.not_found());
        }
    }
}

async fn among_dead_letters(subject: &Subject) -> Result<Option<Explanation>, Problem> {
    let QueueHandle {
        app, user, name, ..
    } = &subject.queue;
    let scan = Scan {
        origin: Some(crate::queues::resolve(app, name).await?),
        ..Scan::default()
    };

    let had_sequence = |message: &MessageReport| {
        message.dead_letter().map(|letter| letter.sequence) == subject.sequence
    };

    for name in dead_letters::queues(app, user).await? {
        let queue = QueueHandle {
            name,
            ..subject.queue.clone()
        };
        let found = match subject.sequence {
            Some(_) => queue.find(scan.clone(), had_sequence).await?,
            None => subject.find_id(&queue, scan.clone()).await?,
        };
        if let Some((_, message)) = found
            && let Some(letter) = message.dead_letter()
        {
            let main = dead_lettered(&queue.name, message.sequence, letter);
            return Ok(Some(Explanation {
                main,
                ..explain(&queue, Some(message.sequence)).await?
            }));
        }
    }
    Ok(None)
}

pub(crate) async fn explain(
    queue: &QueueHandle,
    sequence: Option<Sequence>,
) -> Result<Explanation, Problem> {
    let MessageReply::Diagnosis(diagnosis) = queue.ask(MessageCommand::Explain(sequence)).await?
    else {
        return Err(Problem::unexpected_reply());
    };

    let circumstances = investigate(queue, &diagnosis).await?;
    let role = queue.app.node.access().role(&queue.user);
    let may_list_links = matches!(role, Some(Role::Admin | Role::Viewer));
    let consumers = Vec::from_iter(
        diagnosis
            .consumers
            .iter()
            .map(|report| workers::shape(report, may_list_links)),
    );

    let mut findings = circumstances.findings();
    findings.extend(workers::slow_worker(&consumers));
    sort_by_key(&mut findings, |finding| !finding.stuck);
    workers::name_slowest(&mut findings[0], &consumers);
    if findings[0].stuck {
        findings.iter_mut().for_each(workers::withdraw_reassurance);
    }

    if diagnosis.causes.contains(&Cause::Empty) {
        findings.extend(describe_bindings(queue, &diagnosis.queue.name).await?);
    }

    let message = diagnosis
        .message
        .as_ref()
        .map(|message| super::shapes::listed(message, &circumstances.links));
    Ok(Explanation {
        queue: diagnosis.queue.name.clone(),
        main: findings.remove(0),
        also: findings,
        consumers,
        message,
    })
}

/// Says what would fill an empty queue of AMQP 0-9-1.
async fn describe_bindings(
    QueueHandle { app, user, .. }: &QueueHandle,
    name: &str,
) -> Result<Option<Finding>, Problem> {
    const SHOWN: usize = 5;
    let mut bindings =
        exchanges::bindings(app, RoutingCommand::BindingsTo(name.into(), false)).await?;
    if bindings.is_empty() {
        let why = format!(
            "Queue {} has no binding, so it gets only what is sent to its name",
            quoted(name)
        );
        let declared = exchanges::declarations(app, vec![name.into()])
            .await?
            .pop()
            .flatten();
        if declared.is_none() {
            return Ok(None);
        }
        let remedy = "see `packhorse exchange bind --help`";
        return Ok(Some(finding("bindings", false, why, remedy)));
    }

    bindings.retain(|binding| exchanges::has_any_right(app, user, &binding.source));
    if bindings.is_empty() {
        return Ok(None);
    }

    let mut shown = Vec::new();
    for binding in bindings.iter().take(SHOWN) {
        shown.push(format!(
            "exchange {} with the key {}",
            quoted(&binding.source),
            quoted(&binding.key)
        ));
    }

    if bindings.len() > SHOWN {
        shown.push(format!("and {} more", bindings.len() - SHOWN));
    }

    let why = format!("Queue {} is bound to {}", quoted(name), shown.join(", "));
    let remedy = "test a routing key with `packhorse exchange explain`";
    Ok(Some(finding("bindings", false, why, remedy)))
}

/// Looks up the links, branches, lanes and bridges that the causes refer to.
async fn investigate<'d>(
    QueueHandle { app, user, .. }: &QueueHandle,
    diagnosis: &'d Diagnosis,
) -> Result<DiagnosisContext<'d>, Problem> {
    let mut links = Vec::new();
    let mut transactions = Vec::new();
    let mut bridge = None;
    let mut is_paused = diagnosis.causes.contains(&Cause::Paused);
    let mut has_other_nodes = false;
    for cause in &diagnosis.causes {
        match cause {
            Cause::Held(holder)
            | Cause::NoCredit {
                oldest: Some(holder),
                ..
            } => links.push(holder.link),
            Cause::NoCredit { link, .. }
            | Cause::Refused(link)
            | Cause::ExclusiveConsumer(link)
            | Cause::GroupOwner { owner: link, .. } => links.push(*link),
            Cause::InDoubt(txn) | Cause::InTransaction(txn) => {
                for reply in app.gateway.ask_each(Command::TxFind(*txn)).await? {
                    if let Reply::Transactions(page) = reply {
                        transactions
                            .extend(page.transactions.into_iter().map(|report| report.view));
                    }
                }
            }
            Cause::Scheduled(_) => {
                is_paused = !pause::among(app, vec![diagnosis.queue.id])
                    .await?
                    .is_empty()
            }
            Cause::Empty => has_other_nodes = is_clustered(app).await?,
            Cause::NoConsumer => {
                has_other_nodes = is_clustered(app).await?;
                let mut bridges = network::bridges(app).await?.into_iter();
                bridge = bridges.find(|bridge| {
                    bridge.state != LinkState::Up && forwards(bridge, &diagnosis.queue.name)
                });
            }
            _ => {}
        }
    }

    let (lanes, incoming) = lanes_of(app, &diagnosis.queue.name)
        .await?
        .into_iter()
        .partition(|lane| lane.outgoing);
    let links = Links::fetch(app, user, links).await?;
    Ok(DiagnosisContext {
        diagnosis,
        links,
        transactions,
        lanes,
        incoming,
        bridge,
        is_paused,
        has_other_nodes,
    })
}

async fn is_clustered(app: &App) -> Result<bool, Problem> {
    Ok(!network::cluster(app, NetworkCommand::ClusterStatus)
        .await?
        .peers
        .is_empty())
}

async fn lanes_of(app: &App, queue: &str) -> Result<Vec<LaneReport>, Problem> {
    let filter = LaneFilter {
        queue: Some(queue.into()),
        ..LaneFilter::default()
    };
    let command = Command::Network(NetworkCommand::LaneList(filter));
    match app.gateway.ask(ShardId(0), command).await? {
        Reply::Network(NetworkReply::Lanes { lanes, .. }) => Ok(lanes),
        other => Err(crate::api::refusal(other)),
    }
}

/// Returns whether a bridge sends the messages of this queue to its peer.
fn forwards(BridgeReport { definition, .. }: &BridgeReport, queue: &str) -> bool {
    let covers = |patterns: &[String]| {
        patterns
            .iter()
            .any(|text| Pattern::new(text).is_ok_and(|pattern| pattern.matches(queue)))
    };
    definition.direction != BridgeDirection::Pull
        && covers(&definition.include)
        && !covers(&definition.exclude)
}
