//! The suite that compares Packhorse with RabbitMQ over AMQP 0-9-1, through pika.

mod generator;
mod history;
pub(super) mod import;
mod recognizers;
mod restarts;
mod topology;

use super::intended::{Intended, avoided, explained};
use super::{CONFIRMATIONS, Reference, Suite};
use crate::install;

pub(super) const SUITE: Suite = Suite {
    name: "rabbitmq",
    reference: Reference::Peer("rabbitmq"),
    listener: "amqp",
    peer_environment: &[("RABBITMQ_QUEUE", "classic")],
    broker_environment: &[],
    install_client: install::differential_pika,
    generate: generator::generate,
    confirmations: CONFIRMATIONS,
    importer: None,
    intended: INTENDED,
};

const INTENDED: &[Intended] = &[
    explained(
        "Several messages return to a quorum queue",
        recognizers::reorders_returns,
    ),
    explained(
        "A message is both expired and above a length limit",
        recognizers::swaps_expiry_and_overflow,
    ),
    explained(
        "A restart while a consumer of a quorum queue holds messages",
        restarts::spares_an_attempt,
    ),
    avoided("A quorum queue has the default delivery limit, and its consumer keeps crashing"),
    avoided("The broker closes a consumer for an expired token or an operator"),
    explained(
        "A restart with transient messages that have died in a quorum queue",
        restarts::keeps_transient_letters,
    ),
    explained(
        "A restart while a `reject-publish` queue is above its limit",
        restarts::keeps_the_excess,
    ),
    explained(
        "The flag `redelivered` after a purge and a restart",
        recognizers::flags_after_purge,
    ),
    explained(
        "A restart while consumers hold more than a quorum queue's limit",
        restarts::keeps_late_letters,
    ),
    explained(
        "One step requeues messages of several consumers, or of `basic.get`",
        recognizers::reorders_requeues,
    ),
    explained(
        "A message is requeued under a global prefetch count",
        recognizers::requeues_to_another_consumer,
    ),
    explained(
        "A burst for an automatically acknowledging consumer of a limited quorum queue",
        recognizers::delivers_a_whole_burst,
    ),
    avoided("A queue is deleted with `if-empty` while consumers hold messages"),
    explained(
        "A message is requeued after its queue was deleted and declared again",
        recognizers::ignores_a_stale_requeue,
    ),
    explained(
        "A passive declaration by a user who has no right on the name",
        import::hides_a_name,
    ),
    explained(
        "A declaration of an imported quorum queue names no type",
        import::accepts_a_missing_type,
    ),
    avoided("A quorum queue has `reject-publish-dlx`"),
    avoided("A message is requeued into a quorum queue without a delivery limit"),
    avoided("A policymaker's policy matches another user's exclusive queue"),
    avoided("A policy lowers the limit of a rejecting queue below its length"),
    avoided("Several matching policies have the highest priority"),
    avoided("High and normal priorities in a quorum queue"),
    avoided("One commit has several priorities, and a consumer waits"),
    avoided("A commit exceeds the limit of a `reject-publish` queue"),
    avoided("A transaction has published to a queue that is then deleted"),
    avoided("A mandatory message in a transaction has no route"),
    avoided("A burst reaches a full quorum queue with `reject-publish`"),
    avoided("A message is requeued into a full classic queue with `drop-head`"),
    avoided("Consumers of equal priority compete"),
    avoided("A consumer with a higher priority joins a single-active quorum queue"),
    avoided("An exclusive consumer of a quorum queue"),
    avoided("The consumer count of a quorum queue"),
    avoided("`basic.qos` without `global` on a channel with consumers"),
    avoided("A global prefetch count is set while the channel holds messages"),
    avoided("A message expires behind one that does not"),
    avoided("A dead letter of a quorum queue enters a quorum queue"),
    avoided("A dead letter has no route, or circles without being rejected"),
    avoided(
        "The user behind a dead-letter route loses the right for it, but keeps others in the host",
    ),
    avoided("An application has a queue named `DLQ` or `Expiry`"),
    avoided("A mandatory message for a delayed exchange"),
    avoided("Requests that one queue type lacks"),
    avoided("A declaration adds `x-single-active-consumer=false`"),
    avoided("A restart with a non-durable queue, or an auto-delete queue that has consumers"),
    avoided("The flag `redelivered` after a restart has dropped transient messages"),
    avoided("A node of a cluster is unreachable"),
    avoided("An AMQP 1.0 message has a `group-id`"),
    avoided("An AMQP 1.0 message has no route"),
    avoided("An AMQP 1.0 consumer releases a message of a quorum queue"),
    avoided("An AMQP 1.0 consumer gets a message of AMQP 0-9-1"),
    avoided("An AMQP 0-9-1 consumer gets a message of another protocol with a time to live"),
    avoided("The message count of a full `drop-head` queue just after a confirm"),
    avoided("The queue that a consistent-hash exchange chooses"),
    avoided("The server property `product`"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_gives_the_same_script() {
        assert_eq!(generator::generate(7), generator::generate(7));
        assert_ne!(generator::generate(7), generator::generate(8));
    }
}
