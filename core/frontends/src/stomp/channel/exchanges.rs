//! Subscriptions to exchanges. As in RabbitMQ, each has a queue, which ends with it unless it is
//! durable.

use super::{Durable, Terms};
use crate::stomp::rabbitmq::subscription_queue;
use packhorse_catalog::{DeclaredQueue, ExchangeBinding};
use packhorse_content::table::Table;
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Declaration, ExchangeChange, LinkRef, QueueAction};
use packhorse_model::{Host, QueueName};
use packhorse_session::links::{Broker, ConsumerSpec, arguments};

/// A subscription whose queue is not bound yet.
pub(super) struct Unbound {
    pub(super) steps: std::array::IntoIter<Declaration, 3>,
    pub(super) exchange: String,
    pub(super) queue: QueueName,
    pub(super) spec: ConsumerSpec,
}

impl Unbound {
    /// Plans three declarations: check the exchange `source`, declare the queue, and bind it.
    pub(super) fn new(
        broker: &mut Broker<'_>,
        origin: LinkRef,
        source: String,
        key: String,
        terms: &Terms,
        spec: ConsumerSpec,
    ) -> Result<Unbound, Error> {
        let mut declared = DeclaredQueue::default();
        let mut table = Table::default();
        let queue = if let Some(Durable::Queue { queue, arguments }) = &terms.durable {
            declared.durable = true;
            table = Table(arguments);
            queue.clone()
        } else {
            declared.auto_delete = true;
            declared.owner = Some((
                broker.env().id,
                (broker.env().incarnation, origin.connection.0),
            ));
            let host = Host::of(&source);
            let name = subscription_queue(terms, broker.nonce());
            QueueName::new(&host.qualify(&name))?
        };

        let (arguments, settings) = arguments::queue(&queue, table)?;
        declared.arguments = arguments;

        let declare = if declared.durable {
            Declaration::Queue
        } else {
            Declaration::ServerNamed
        };
        let steps = [
            Declaration::Exchange(ExchangeChange::Inspect(source.clone())),
            declare(queue.clone(), QueueAction::Declare(declared, settings)),
            Declaration::Exchange(ExchangeChange::Bind(ExchangeBinding {
                source: source.clone(),
                destination: queue.to_string(),
                key,
                ..Default::default()
            })),
        ];
        Ok(Unbound {
            steps: steps.into_iter(),
            exchange: source,
            queue,
            spec,
        })
    }
}
