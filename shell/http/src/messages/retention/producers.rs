//! Adds to a trace who has sent each copy, or that a message has found no queue.

use crate::api::{App, refusal};
use crate::messages::sentences::{quoted, shell_quote};
use crate::problem::Problem;
use packhorse_access::Principal;
use packhorse_api::retention::{TracedCopy, TracedProducer, Unroutable};
use packhorse_broker::{
    Command, Reply, RetainedCommand, RetainedReply, TraceQuery, TraceReply, UnroutableReport,
};
use packhorse_model::{FullName, ProducerKey, ProducerRecord, sort_by};

/// Maximum unroutable messages in a trace, for each node.
const MAX_UNROUTABLE: usize = 10;

/// A copy whose producer has yet to be looked up.
pub(super) struct Found {
    pub(super) copy: TracedCopy,
    /// The index of the arrival in the copy's timeline.
    pub(super) arrival: usize,
    pub(super) producer: Option<ProducerKey>,
}

fn unwrap_reply(reply: Reply) -> Result<TraceReply, Problem> {
    match reply {
        Reply::Retained(RetainedReply::Trace(reply)) => Ok(reply),
        other => Err(refusal(other)),
    }
}

/// Completes the copies with their producers.
pub(super) async fn attribute(app: &App, found: Vec<Found>) -> Result<Vec<TracedCopy>, Problem> {
    let keys = found.iter().filter_map(|found| found.producer).collect();
    let command = RetainedCommand::Trace(TraceQuery::Producers(keys));
    let TraceReply::Producers(records) = unwrap_reply(app.ask(command.into()).await?)? else {
        return Err(Problem::unexpected_reply());
    };

    let mut records = records.into_iter();
    let mut copies = Vec::new();
    for Found {
        mut copy,
        arrival,
        producer,
    } in found
    {
        if producer.is_some() {
            copy.producer = records.next().flatten().map(shape);
        }

        let sender = match (&copy.producer, producer) {
            (Some(producer), _) => sent_by(producer),
            (None, Some(_)) => "its producer is no longer on record".into(),
            (None, None) => {
                "its producer was not recorded, which needs retention at the send".into()
            }
        };
        copy.timeline[arrival].text += &format!("; {sender}");
        copies.push(copy);
    }
    Ok(copies)
}

fn shape(record: ProducerRecord) -> TracedProducer {
    let unless_empty = |text: String| (!text.is_empty()).then_some(text);
    TracedProducer {
        user: unless_empty(record.user),
        unverified_user: unless_empty(record.unverified_user),
        protocol: record.protocol,
        peer: unless_empty(record.peer),
        connection_id: unless_empty(record.connection),
        client: unless_empty(record.client),
        node: unless_empty(record.node),
    }
}

fn sent_by(producer: &TracedProducer) -> String {
    let mut text = match (&producer.user, &producer.unverified_user) {
        (Some(user), _) => format!("sent by user {}", quoted(user)),
        (None, Some(name)) => format!("sent by unverified user {}", quoted(name)),
        (None, None) => "sent by an anonymous user".into(),
    };

    if let Some(id) = &producer.connection_id {
        text += &format!(" on connection {id}");
    }
    if let Some(peer) = &producer.peer {
        text += &format!(" from {peer}");
    }
    if let Some(node) = &producer.node {
        text += &format!(" to node {}", quoted(node));
    }
    text += &format!(" over {}", producer.protocol);
    if let Some(client) = &producer.client {
        text += &format!(", client {}", quoted(client));
    }
    text
}

/// Returns the messages with this id that no queue took, or else where such messages may have been
/// forgotten.
pub(super) async fn unroutable(
    app: &App,
    user: &Principal,
    id: &str,
) -> Result<Vec<Unroutable>, Problem> {
    let command = Command::As {
        user: user.clone(),
        command: Box::new(RetainedCommand::Trace(TraceQuery::Unroutable(id.into())).into()),
    };

    let mut reports = Vec::new();
    for reply in app.ask_each(command).await? {
        let TraceReply::Unroutable(some) = unwrap_reply(reply)? else {
            return Err(Problem::unexpected_reply());
        };
        reports.extend(some);
    }

    sort_by(&mut reports, |a, b| {
        (b.has_id, b.at_ms).cmp(&(a.has_id, a.at_ms))
    });
    reports.truncate(MAX_UNROUTABLE);
    Ok(reports.into_iter().map(explain).collect())
}

fn explain(report: UnroutableReport) -> Unroutable {
    let name = &report.name;
    let is_default_exchange = FullName::parse(name).local().is_empty();
    let (cause, advice) = match &report.routing_key {
        Some(key) if is_default_exchange => (
            format!(
                "no binding of the default exchange matched, because there was no queue {}",
                quoted(&format!("{name}{key}"))
            ),
            "packhorse queue list".into(),
        ),
        Some(key) => (
            format!(
                "no binding of exchange {} matched the routing key {}",
                quoted(name),
                quoted(key)
            ),
            format!(
                "packhorse exchange explain {} --routing-key {}",
                shell_quote(name),
                shell_quote(key)
            ),
        ),
        None => (
            format!("no queue's filter matched at address {}", quoted(name)),
            "packhorse forward list".into(),
        ),
    };

    let mut text = if report.has_id {
        format!("unroutable, so no queue stored it: {cause}")
    } else {
        format!(
            "possibly unroutable, like more messages than the broker remembers; for the latest, {cause}"
        )
    };
    let producer = report.producer.map(shape);
    if let Some(producer) = &producer {
        text += &format!("; {}", sent_by(producer));
    }
    text += &format!("; see `{advice}`");

    Unroutable {
        address: report.name,
        routing_key: report.routing_key,
        node: None,
        at_ms: report.at_ms,
        has_id: report.has_id,
        producer,
        text,
    }
}
