//! Explains why the cluster has not deleted a queue, topic or subscription.

use super::usage::{Obstacle, Usage};
use packhorse_engine::command::{Refusal, conflict, missing};
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Deletion, UsageRules};
use packhorse_model::QueueKind;

/// Why a deletion has failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// Something else has deleted the queue.
    Missing,
    /// A condition of the deleter no longer holds.
    Changed,
    /// The node of this name objects.
    Objection(String, Usage),
    /// The deletion is forced on one node, and another objects or does not answer.
    MayBeInUse,
    Unavailable(Error),
}

impl Failure {
    /// Returns the refusal of a command.
    pub(super) fn into_refusal(self, deletion: &Deletion, name: &str) -> Refusal {
        let rules = deletion.rules();
        // A queue command may name the queue of a subscription.
        let kind = match rules {
            UsageRules::TopicOperator => deletion.queue.kind(),
            _ => QueueKind::Queue,
        };

        match self {
            Failure::Missing => {
                let code = match kind {
                    QueueKind::Topic => "topic-not-found",
                    QueueKind::Subscription => "subscription-not-found",
                    _ => "queue-not-found",
                };
                missing(code, format!("the {kind} was deleted meanwhile"))
            }
            Failure::Changed => conflict(
                "queue-changed",
                format!("{kind} \"{name}\" was changed meanwhile; try again"),
            ),
            Failure::Objection(node, usage) if usage.is_in_doubt() => in_doubt(kind, name, &node),
            Failure::Objection(node, usage) => {
                let mut refusal = in_use(kind, name, &node, usage);
                if rules == UsageRules::RabbitMq && usage.obstacle == Some(Obstacle::NotEmpty) {
                    refusal.code = "queue-not-empty";
                }
                refusal
            }
            Failure::MayBeInUse => conflict(
                in_use_code(kind),
                format!("{kind} \"{name}\" may be in use on another node"),
            ),
            Failure::Unavailable(error) => error.into(),
        }
    }

    /// Returns the error for a client, or `None` if the destination is gone anyway.
    pub(super) fn into_error(self, kind: QueueKind, name: &str) -> Option<Error> {
        match self {
            Failure::Missing => None,
            Failure::Unavailable(error) => Some(error),
            Failure::Changed | Failure::Objection(..) | Failure::MayBeInUse => {
                let text = format!(
                    "{kind} \"{name}\" cannot be deleted while it has consumers, subscriptions or open work"
                );
                Some(Error::new(ErrorKind::Locked, text))
            }
        }
    }
}

fn in_doubt(kind: QueueKind, name: &str, node: &str) -> Refusal {
    if kind == QueueKind::Topic {
        let detail = format!(
            "in-doubt transactions publish to topic \"{name}\" on node {node}; decide them first \
             (packhorse tx list)"
        );
        return conflict("topic-in-doubt", detail);
    }

    let detail = format!(
        "queue \"{name}\" holds work of branches in doubt on node {node}; decide them first, or \
         force it and give a reason, which rolls back their work in this queue"
    );
    conflict("queue-in-doubt", detail)
}

fn in_use(kind: QueueKind, name: &str, node: &str, usage: Usage) -> Refusal {
    let Usage {
        messages,
        consumers,
        ..
    } = usage;
    let contents = match kind {
        _ if messages + consumers == 0 => "is receiving messages".into(),
        QueueKind::Topic => format!("has {consumers} subscriptions and {messages} messages"),
        QueueKind::Subscription if consumers == 0 => format!("holds {messages} messages"),
        _ => format!("holds {messages} messages and has {consumers} consumers"),
    };

    let detail = format!(
        "{kind} \"{name}\" {contents} on node {node} alone; delete with force to lose the messages on all nodes"
    );
    conflict(in_use_code(kind), detail)
}

fn in_use_code(kind: QueueKind) -> &'static str {
    match kind {
        QueueKind::Topic => "topic-in-use",
        QueueKind::Subscription => "subscription-in-use",
        _ => "queue-in-use",
    }
}
