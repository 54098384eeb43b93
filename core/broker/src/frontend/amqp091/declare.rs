//! The methods of the classes `exchange` and `queue`.

use super::shared::Shared;
use super::{ACCESS_REFUSED, COMMAND_INVALID, NOT_FOUND, Stop, arguments, refuse, shown};
use crate::content::amqp091::DIRECT_REPLY_TO;
use crate::error::Error;
use crate::links::Broker;
use crate::mail::{Declaration, DeclaredQueue, Exchange, ExchangeBinding, ExchangeChange, QueueAction};
use packhorse_amqp091::{Method, Table};
use packhorse_model::QueueName;

#[derive(Default)]
pub(super) struct Declarer {
    /// The channel's latest queue, which the empty name stands for.
    latest: Option<QueueName>,
}

pub(super) fn generated_name(broker: &mut Broker<'_>, kind: &str) -> String {
    format!("amq.{kind}-{:032x}", u128::from_be_bytes(broker.nonce()))
}

/// As in RabbitMQ, line ends are no part of a name.
fn plain(name: &str) -> String {
    name.replace(['\r', '\n'], "")
}

fn binding(source: &str, destination: &str, to_exchange: bool, key: &str, arguments: Table<'_>) -> ExchangeBinding {
    let mut entries = Vec::from_iter(arguments.iter());
    entries.sort_by_key(|(name, _)| *name);
    ExchangeBinding {
        source: plain(source),
        to_exchange,
        destination: plain(destination),
        key: key.into(),
        arguments: Table::encode(entries).into(),
    }
}

impl Declarer {
    pub(super) fn queue(&self, name: &str) -> Result<QueueName, Stop> {
        match &self.latest {
            _ if !name.is_empty() => Ok(QueueName::new(&plain(name)).map_err(Error::from)?),
            Some(latest) => Ok(latest.clone()),
            None => refuse(NOT_FOUND, "no previously declared queue"),
        }
    }

    fn queue_binding(
        &self,
        queue: &str,
        exchange: &str,
        key: &str,
        arguments: Table<'_>,
    ) -> Result<ExchangeBinding, Stop> {
        let name = self.queue(queue)?;
        Ok(binding(
            exchange,
            name.as_str(),
            false,
            if queue.is_empty() && key.is_empty() { name.as_str() } else { key },
            arguments,
        ))
    }

    /// Returns the reply, if the client wants one.
    pub(super) fn run<'a>(
        &'a mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        method: Method<'a>,
    ) -> Result<Option<Method<'a>>, Stop> {
        use ExchangeChange::{Bind, Declare, Delete, Inspect, Unbind};
        let (change, no_wait, reply) = match method {
            Method::ExchangeDeclare { exchange, passive: true, no_wait, .. } => {
                (Inspect(plain(exchange)), no_wait, Method::ExchangeDeclareOk)
            }
            Method::ExchangeDeclare { exchange, kind, durable, auto_delete, internal, no_wait, arguments, .. } => (
                Declare(
                    plain(exchange),
                    Exchange { durable, auto_delete, internal, ..arguments::exchange(kind, arguments)? },
                ),
                no_wait,
                Method::ExchangeDeclareOk,
            ),
            Method::ExchangeDelete { exchange, if_unused, no_wait } => {
                (Delete { name: plain(exchange), if_unused }, no_wait, Method::ExchangeDeleteOk)
            }
            Method::ExchangeBind { destination, source, key, no_wait, arguments } => {
                (Bind(binding(source, destination, true, key, arguments)), no_wait, Method::ExchangeBindOk)
            }
            Method::ExchangeUnbind { destination, source, key, no_wait, arguments } => {
                (Unbind(binding(source, destination, true, key, arguments)), no_wait, Method::ExchangeUnbindOk)
            }
            Method::QueueBind { queue, exchange, key, no_wait, arguments } => {
                (Bind(self.queue_binding(queue, exchange, key, arguments)?), no_wait, Method::QueueBindOk)
            }
            Method::QueueUnbind { queue, exchange, key, arguments } => {
                (Unbind(self.queue_binding(queue, exchange, key, arguments)?), false, Method::QueueUnbindOk)
            }
            _ => return self.run_on_queue(broker, shared, method),
        };
        shared.declare(broker, Declaration::Exchange(change)).map(|_| (!no_wait).then_some(reply))
    }

    fn run_on_queue<'a>(
        &'a mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        method: Method<'a>,
    ) -> Result<Option<Method<'a>>, Stop> {
        let (no_wait, reply) = match method {
            // This is how clients find out that direct replies work.
            Method::QueueDeclare { queue: queue @ DIRECT_REPLY_TO, no_wait, .. } => {
                (no_wait, Method::QueueDeclareOk { queue, messages: 0, consumers: 1 })
            }
            Method::QueueDeclare { queue, passive, durable, exclusive, auto_delete, no_wait, arguments } => {
                shared.synchronize(broker)?;
                let is_new = queue.is_empty() && !passive && shared.census.is_none();
                let name = if is_new { self.queue(&generated_name(broker, "gen"))? } else { self.queue(queue)? };
                let (name, env) = (&*self.latest.insert(name), broker.env());
                let action = if passive {
                    QueueAction::Inspect
                } else if plain(queue).starts_with("amq.") && !queue.starts_with("amq.gen-") {
                    return refuse(ACCESS_REFUSED, format!("queue name '{name}' contains reserved prefix 'amq.*'"));
                } else {
                    let (arguments, settings) = arguments::queue(name, arguments)?;
                    let owner =
                        exclusive.then_some((env.id, (env.incarnation, shared.session.peer.origin.connection.0)));
                    shared.has_exclusive_queues |= exclusive;
                    QueueAction::Declare(
                        DeclaredQueue { durable, auto_delete, owner, arguments, creator: None },
                        settings,
                    )
                };
                let census = shared.declare(broker, Declaration::Queue(name.clone(), action))?;
                (
                    no_wait,
                    Method::QueueDeclareOk {
                        queue: name.as_str(),
                        messages: shown(census.messages),
                        consumers: shown(census.consumers),
                    },
                )
            }
            Method::QueuePurge { queue, no_wait } => {
                let census = shared.declare(broker, Declaration::Queue(self.queue(queue)?, QueueAction::Purge))?;
                (no_wait, Method::QueuePurgeOk { messages: shown(census.messages) })
            }
            Method::QueueDelete { queue, if_unused, if_empty, no_wait } => {
                let census = shared.declare(
                    broker,
                    Declaration::Queue(self.queue(queue)?, QueueAction::Delete { if_unused, if_empty }),
                )?;
                (no_wait, Method::QueueDeleteOk { messages: shown(census.messages) })
            }
            _ => return refuse(COMMAND_INVALID, "a client cannot send this method on a channel"),
        };
        Ok((!no_wait).then_some(reply))
    }
}
