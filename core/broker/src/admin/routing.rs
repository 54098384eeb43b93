//! Commands about forwarding rules and exchanges, on the registry.

use super::{Executor, Step, conflict, invalid, missing};
use crate::command::{BindingDefinition, ExchangeDefinition, Refusal, Reply, RoutingCommand, RoutingReply, TopicReply};
use crate::error::{Error, ErrorKind};
use crate::mail::{CommandStep, Exchange, ExchangeBinding, ExchangeChange, ExchangeKind, Kind, Principal};
use crate::topology::{ExchangeEditor, Rule};
use packhorse_access::Role;
use packhorse_amqp091::{Table, Value};

fn wrap(reply: RoutingReply) -> Reply {
    Reply::Topics(TopicReply::Routing(reply))
}

impl Executor<'_> {
    pub(super) fn run_routing_command(&mut self, id: u64, user: &Principal, command: RoutingCommand) -> Step {
        if self.cx.access.role(user) != Some(Role::Admin) {
            return Err(Error::new(ErrorKind::Unauthorized, "this command needs the role admin").into());
        }
        let (rules, exchanges) = (self.topology.forwarding(), self.topology.exchanges());
        let find = |name: &str| {
            exchanges
                .all()
                .get(name)
                .map(|it| describe_exchange(name, it))
                .ok_or_else(|| missing("exchange-not-found", format!("there is no exchange {name:?}")))
        };
        let reply = match command {
            RoutingCommand::RuleList => return Ok(Some(wrap(RoutingReply::Rules(rules.definitions().collect())))),
            RoutingCommand::RulePut(definition) => {
                let (name, rule) =
                    (&definition.name, Rule::new(&definition).map_err(|why| invalid("invalid-rule", why))?);
                rules.check(name, &rule).map_err(|why| conflict("rule-conflict", why))?;
                let reply = RoutingReply::Rule(rule.definition(name), rules.get(name).is_none());
                self.topology.define_route(self.cx, Kind::Forward, name, Some(rule.encode()));
                self.cx.outbox.info(format!("forwarding rule {name:?} defined"));
                reply
            }
            RoutingCommand::RuleDelete(name) => {
                let absent = || missing("rule-not-found", format!("there is no forwarding rule {name:?}"));
                let reply = RoutingReply::Rule(rules.get(&name).ok_or_else(absent)?.definition(&name), false);
                self.topology.define_route(self.cx, Kind::Forward, &name, None);
                self.cx.outbox.info(format!("forwarding rule {name:?} deleted"));
                reply
            }
            RoutingCommand::ExchangeList(after, limit) => {
                let page = exchanges
                    .all()
                    .range(std::sync::Arc::<str>::from(after + "\0")..)
                    .take(limit)
                    .map(|(name, it)| describe_exchange(name, it));
                return Ok(Some(wrap(RoutingReply::Exchanges(page.collect()))));
            }
            RoutingCommand::BindingList(name, part) => {
                let page = exchanges
                    .bindings_from(&find(&name)?.name)
                    .take(part.end)
                    .skip(part.start)
                    .map(|it| describe_binding(it));
                return Ok(Some(wrap(RoutingReply::Bindings(page.collect()))));
            }
            RoutingCommand::ExchangePut(definition) => {
                let ExchangeDefinition { name, kind, delayed: delays, auto_delete, internal, alternate } = definition;
                let unknown = || {
                    invalid("invalid-exchange", format!("type must be direct, fanout, topic or headers, got {kind:?}"))
                };
                let (kind, old) =
                    (ExchangeKind::by_name(&kind.to_lowercase()).ok_or_else(unknown)?, exchanges.all().get(&*name));
                let exchange = Exchange {
                    kind,
                    delays,
                    durable: old.is_none_or(|it| it.durable),
                    auto_delete,
                    internal,
                    alternate,
                    creator: None,
                };
                let reply = RoutingReply::Exchange(describe_exchange(&name, &exchange), old.is_none());
                self.change_exchange(user, ExchangeChange::Declare(name, exchange)).and(Ok(reply))?
            }
            RoutingCommand::ExchangeDelete(name) => {
                let reply = RoutingReply::Exchange(find(&name)?, false);
                self.change_exchange(user, ExchangeChange::Delete { name, if_unused: false }).and(Ok(reply))?
            }
            RoutingCommand::Bind(mut definition) => {
                definition.arguments.sort();
                let BindingDefinition { source, destination, to_exchange, key, arguments } = definition.clone();
                find(&source)?;
                if let Some(text) = arguments.iter().map(|(name, _)| name).chain([&key]).find(|text| text.len() > 255) {
                    return Err(invalid(
                        "invalid-exchange",
                        format!("a key or a header's name must have at most 255 bytes, got {}", text.len()),
                    ));
                }
                let arguments =
                    Table::encode(arguments.iter().map(|(name, text)| (name.as_str(), text.as_str().into()))).into();
                self.change_exchange(
                    user,
                    ExchangeChange::Bind(ExchangeBinding { source, to_exchange, destination, key, arguments }),
                )?;
                RoutingReply::Bindings(vec![definition])
            }
            RoutingCommand::Unbind(mut definition) => {
                definition.arguments.sort();
                let found = exchanges
                    .bindings_to(&definition.destination, definition.to_exchange)
                    .find(|it| describe_binding(it) == definition);
                let absent = || {
                    missing(
                        "binding-not-found",
                        format!("exchange {:?} has no such binding to {:?}", definition.source, definition.destination),
                    )
                };
                self.change_exchange(user, ExchangeChange::Unbind((**found.ok_or_else(absent)?).clone()))?;
                RoutingReply::Bindings(vec![definition])
            }
        };
        self.continue_when_defined(CommandStep::Reply(wrap(reply)).of(id))
    }

    fn change_exchange(&mut self, user: &Principal, change: ExchangeChange) -> Result<(), Refusal> {
        ExchangeEditor { cx: self.cx, topology: self.topology }.change(user, change).map_err(|error| match error.kind {
            ErrorKind::NotFound => missing("destination-not-found", error.text),
            ErrorKind::DiskFull => error.into(),
            _ => invalid("invalid-exchange", error.text),
        })
    }
}

fn describe_exchange(name: &str, exchange: &Exchange) -> ExchangeDefinition {
    let Exchange { kind, delays, auto_delete, internal, alternate, .. } = exchange.clone();
    ExchangeDefinition {
        name: name.into(),
        kind: kind.name().into(),
        delayed: delays,
        auto_delete,
        internal,
        alternate,
    }
}

fn describe_binding(binding: &ExchangeBinding) -> BindingDefinition {
    let ExchangeBinding { source, to_exchange, destination, key, arguments } = binding.clone();
    let show = |value: Value<'_>| value.as_text().map_or_else(|| format!("{value:?}"), String::from);
    BindingDefinition {
        source,
        destination,
        to_exchange,
        key,
        arguments: Table(&arguments).iter().map(|(name, value)| (name.into(), show(value))).collect(),
    }
}
