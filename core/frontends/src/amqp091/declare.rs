//! The methods of the classes `exchange` and `queue`.

use super::shared::Shared;
use super::{ACCESS_REFUSED, COMMAND_INVALID, NOT_FOUND, Stop, refuse, wire_count};
use packhorse_amqp091::{Method, Table};
use packhorse_catalog::{DeclaredQueue, Exchange, ExchangeBinding};
use packhorse_content::amqp091::{DIRECT_REPLY_TO, queue_of};
use packhorse_engine::error::Error;
use packhorse_engine::mail::{Declaration, ExchangeChange, QueueAction};
use packhorse_model::{FullName, QueueName};
use packhorse_session::links::{Broker, LinkSpec, arguments};

/// The destination of a binding, as the client names it.
#[derive(Clone, Copy)]
enum BindTo<'a> {
    Exchange(&'a str),
    Queue(&'a str),
}

#[derive(Default)]
pub(super) struct Declarer {
    /// The channel's latest queue, which the empty name stands for.
    latest: Option<QueueName>,
}

pub(super) fn generated_name(broker: &mut Broker<'_>, kind: &str) -> String {
    format!("amq.{kind}-{:032x}", u128::from_be_bytes(broker.nonce()))
}

/// Fails unless a name for direct replies exists. Requesters declare the bare name to test for the
/// feature. Responders declare a request's reply-to, to learn whether its requester still waits.
fn check_reply_queue(
    broker: &mut Broker<'_>,
    shared: &mut Shared,
    channel: u16,
    name: &str,
) -> Result<(), Stop> {
    if name == DIRECT_REPLY_TO || shared.opened.is_some() {
        return Ok(());
    }

    let queue = QueueName::new(queue_of(name)).map_err(Error::from)?;
    if !queue.is_temporary() {
        return refuse(NOT_FOUND, format!("no queue '{name}'"));
    }

    // A producer opens only if some node has the queue. It closes at the end of this frame.
    shared.synchronize(broker)?;
    let link = shared.next_link(channel)?;
    shared.begin_open(broker, link, Some(&queue), LinkSpec::PRODUCER)
}

impl Declarer {
    /// Returns the full name of the queue that a method names.
    pub(super) fn queue(&self, shared: &Shared, name: &str) -> Result<QueueName, Stop> {
        if !name.is_empty() {
            return Ok(QueueName::new(&shared.qualify(name)?).map_err(Error::from)?);
        }

        match &self.latest {
            Some(latest) => Ok(latest.clone()),
            None => refuse(NOT_FOUND, "no previously declared queue"),
        }
    }

    fn binding(
        &self,
        shared: &Shared,
        source: &str,
        to: BindTo<'_>,
        key: &str,
        table: Table<'_>,
    ) -> Result<ExchangeBinding, Stop> {
        let (given_name, destination) = match to {
            BindTo::Exchange(name) => (name, shared.qualify(name)?),
            BindTo::Queue(name) => (name, self.queue(shared, name)?.to_string()),
        };
        // If a binding names neither queue nor key, the key is the name of the latest queue.
        let key = if given_name.is_empty() && key.is_empty() {
            FullName::parse(&destination).local().into()
        } else {
            key.into()
        };

        Ok(ExchangeBinding {
            source: shared.qualify(source)?,
            to_exchange: matches!(to, BindTo::Exchange(_)),
            destination,
            key,
            arguments: arguments::canonical(table),
        })
    }

    /// Runs a method on an exchange, a binding or a queue. Returns the reply, if the client wants
    /// one.
    pub(super) fn run<'a>(
        &'a mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        channel: u16,
        method: Method<'a>,
    ) -> Result<Option<Method<'a>>, Stop> {
        use ExchangeChange::{Bind, Declare, Delete, Inspect, Unbind};
        let (change, no_wait, reply) = match method {
            Method::ExchangeDeclare {
                exchange,
                passive: true,
                no_wait,
                ..
            } => (
                Inspect(shared.qualify(exchange)?),
                no_wait,
                Method::ExchangeDeclareOk,
            ),
            Method::ExchangeDeclare {
                exchange,
                kind,
                durable,
                auto_delete,
                internal,
                no_wait,
                arguments,
                ..
            } => {
                let new = arguments::exchange(kind, arguments)?;
                let alternate = new
                    .alternate
                    .as_deref()
                    .map(|name| shared.qualify(name))
                    .transpose()?;
                let new = Exchange {
                    durable,
                    auto_delete,
                    internal,
                    alternate,
                    ..new
                };
                (
                    Declare(shared.qualify(exchange)?, new),
                    no_wait,
                    Method::ExchangeDeclareOk,
                )
            }
            Method::ExchangeDelete {
                exchange,
                if_unused,
                no_wait,
            } => (
                Delete {
                    name: shared.qualify(exchange)?,
                    if_unused,
                },
                no_wait,
                Method::ExchangeDeleteOk,
            ),
            Method::ExchangeBind {
                destination,
                source,
                key,
                no_wait,
                arguments,
            } => (
                Bind(self.binding(
                    shared,
                    source,
                    BindTo::Exchange(destination),
                    key,
                    arguments,
                )?),
                no_wait,
                Method::ExchangeBindOk,
            ),
            Method::ExchangeUnbind {
                destination,
                source,
                key,
                no_wait,
                arguments,
            } => (
                Unbind(self.binding(
                    shared,
                    source,
                    BindTo::Exchange(destination),
                    key,
                    arguments,
                )?),
                no_wait,
                Method::ExchangeUnbindOk,
            ),
            Method::QueueBind {
                queue,
                exchange,
                key,
                no_wait,
                arguments,
            } => (
                Bind(self.binding(shared, exchange, BindTo::Queue(queue), key, arguments)?),
                no_wait,
                Method::QueueBindOk,
            ),
            Method::QueueUnbind {
                queue,
                exchange,
                key,
                arguments,
            } => (
                Unbind(self.binding(shared, exchange, BindTo::Queue(queue), key, arguments)?),
                // This method has no `no-wait` flag.
                false,
                Method::QueueUnbindOk,
            ),
            _ => return self.run_on_queue(broker, shared, channel, method),
        };

        shared.declare(broker, Declaration::Exchange(change))?;
        Ok(if no_wait { None } else { Some(reply) })
    }

    /// Declares, purges or deletes a queue. Returns the reply, if the client wants one.
    fn run_on_queue<'a>(
        &'a mut self,
        broker: &mut Broker<'_>,
        shared: &mut Shared,
        channel: u16,
        method: Method<'a>,
    ) -> Result<Option<Method<'a>>, Stop> {
        let (no_wait, reply) = match method {
            Method::QueueDeclare { queue, no_wait, .. } if queue.starts_with(DIRECT_REPLY_TO) => {
                check_reply_queue(broker, shared, channel, queue)?;
                let reply = Method::QueueDeclareOk {
                    queue,
                    messages: 0,
                    consumers: 1,
                };
                (no_wait, reply)
            }
            Method::QueueDeclare {
                queue,
                passive,
                durable,
                exclusive,
                auto_delete,
                no_wait,
                arguments,
            } => {
                shared.synchronize(broker)?;
                // Generate a name only before the declaration is sent. When the frame runs again
                // with the result, the empty name resolves to `self.latest`.
                let needs_name = queue.is_empty() && !passive && shared.queue_stats.is_none();
                let name = if needs_name {
                    self.queue(shared, &generated_name(broker, "gen"))?
                } else {
                    self.queue(shared, queue)?
                };
                let name = &*self.latest.insert(name);

                let env = broker.env();
                let parsed = FullName::parse(name.as_str());
                let local = parsed.local();
                let action = if passive {
                    QueueAction::Inspect
                } else if local.starts_with("amq.") && !queue.is_empty() {
                    // A client may not declare a name that the broker has generated either.
                    // Otherwise it could recreate the reply queue of a disconnected user, and
                    // receive that user's replies.
                    let text = format!("queue name '{local}' contains reserved prefix 'amq.*'");
                    return refuse(ACCESS_REFUSED, text);
                } else {
                    let can_be_quorum = durable && !exclusive && !auto_delete;
                    let (arguments, settings) =
                        if can_be_quorum && broker.defaults_to_quorum(parsed.host().prefix()) {
                            arguments::queue(name, Table(&arguments::default_to_quorum(arguments)))?
                        } else {
                            arguments::queue(name, arguments)?
                        };

                    let owner = exclusive.then_some((
                        env.id,
                        (env.incarnation, shared.session.peer.origin.connection.0),
                    ));
                    shared.has_exclusive_queues |= exclusive;
                    QueueAction::Declare(
                        DeclaredQueue {
                            durable,
                            auto_delete,
                            owner,
                            arguments,
                            creator: None,
                        },
                        settings,
                    )
                };

                let request = if needs_name {
                    Declaration::ServerNamed(name.clone(), action)
                } else {
                    Declaration::Queue(name.clone(), action)
                };
                let queue_stats = shared.declare(broker, request)?;
                (
                    no_wait,
                    Method::QueueDeclareOk {
                        queue: local,
                        messages: wire_count(queue_stats.messages),
                        consumers: wire_count(queue_stats.consumers),
                    },
                )
            }
            Method::QueuePurge { queue, no_wait } => {
                let request = Declaration::Queue(self.queue(shared, queue)?, QueueAction::Purge);
                let messages = wire_count(shared.declare(broker, request)?.messages);
                (no_wait, Method::QueuePurgeOk { messages })
            }
            Method::QueueDelete {
                queue,
                if_unused,
                if_empty,
                no_wait,
            } => {
                let action = QueueAction::Delete {
                    if_unused,
                    if_empty,
                };
                let request = Declaration::Queue(self.queue(shared, queue)?, action);
                let messages = wire_count(shared.declare(broker, request)?.messages);
                (no_wait, Method::QueueDeleteOk { messages })
            }
            _ => {
                return refuse(
                    COMMAND_INVALID,
                    "a client cannot send this method on a channel",
                );
            }
        };
        Ok(if no_wait { None } else { Some(reply) })
    }
}
