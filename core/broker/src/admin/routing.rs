//! Commands about forwarding rules, virtual hosts and exchanges, on the registry.

use super::{Executor, Step, conflict, invalid, missing};
use packhorse_access::Role;
use packhorse_catalog::{ExchangeBinding, Kind};
use packhorse_content::table::Table;
use packhorse_engine::command::{
    BindingDefinition, ExchangeDefinition, ForwardingRule, QueueDeclaration, Refusal, RefusalKind,
    Reply, RoutingCommand, RoutingReply, TopicReply, VirtualHost,
};
use packhorse_engine::context::Context;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AgentMail, CommandStep, ExchangeChange, HostLimits, Principal, QueueAction,
};
use packhorse_engine::topology::{ExchangeEditor, Rule, Search, Topology, shapes};
use packhorse_model::{Host, QueueName, SortedSet, host_prefix, sort_by};
use std::sync::Arc;

const MAX_HOSTS: usize = 10_000;

fn wrap(reply: RoutingReply) -> Reply {
    Reply::Topics(TopicReply::Routing(reply))
}

fn invalid_exchange(why: String) -> Refusal {
    invalid("invalid-exchange", why)
}

fn find_exchange(topology: &Topology, name: &str) -> Result<ExchangeDefinition, Refusal> {
    let found = topology
        .exchanges()
        .all()
        .get(name)
        .map(|exchange| ExchangeDefinition::of(name, exchange));
    found.ok_or_else(|| {
        missing(
            "exchange-not-found",
            format!("there is no exchange {name:?}"),
        )
    })
}

impl Executor<'_> {
    pub(super) fn run_routing_command(
        &mut self,
        id: u64,
        user: &Principal,
        command: RoutingCommand,
    ) -> Step {
        let parse = |name: &str| QueueName::new(name).map_err(Error::from);
        let (name, action) = match command {
            RoutingCommand::QueueDeclare(name, mut declaration) => {
                if self
                    .topology
                    .hosts()
                    .defaults_to_quorum(Host::of(&name).prefix())
                {
                    declaration.default_to_quorum();
                }
                let (queue, settings) = declaration
                    .stored(&parse(&name)?)
                    .map_err(|why| invalid("invalid-argument", why))?;
                (name, QueueAction::Declare(queue, settings))
            }
            RoutingCommand::QueuePurge(name) => (name, QueueAction::Purge),
            RoutingCommand::QueueDelete {
                name,
                if_unused,
                if_empty,
            } => (
                name,
                QueueAction::Delete {
                    if_unused,
                    if_empty,
                },
            ),
            _ => return self.run_as_admin(id, user, command),
        };

        // Only commands on queues get here. The agent runs them with the user's rights.
        self.topology.check_exclusive_user(self.cx, user, &name)?;
        self.cx
            .outbox
            .post(AgentMail::Manage(id, user.clone(), parse(&name)?, action).into());
        Ok(None)
    }

    /// Runs a command about forwarding rules, hosts or exchanges, which needs the role admin.
    fn run_as_admin(&mut self, id: u64, user: &Principal, command: RoutingCommand) -> Step {
        if self.cx.access.role(user) != Some(Role::Admin) {
            let error = Error::new(ErrorKind::Unauthorized, "this command needs the role admin");
            return Err(error.into());
        }
        if let Some(reply) = query(self.topology, &command)? {
            return Ok(Some(wrap(reply)));
        }

        let editor = ExchangeEditor {
            cx: self.cx,
            topology: self.topology,
        };
        let reply = change(editor, user, command)?;
        self.continue_when_defined(CommandStep::Reply(wrap(reply)).of(id))
    }
}

/// Answers a read-only command. Returns `None` if the command changes something.
fn query(topology: &Topology, command: &RoutingCommand) -> Result<Option<RoutingReply>, Refusal> {
    let exchanges = topology.exchanges();
    Ok(Some(match command {
        RoutingCommand::RuleList => {
            RoutingReply::Rules(topology.forwarding().definitions().collect())
        }

        RoutingCommand::ExchangeList(after, limit) => {
            // Appending a zero byte gives the first possible name after `after`.
            let page = exchanges
                .all()
                .range(Arc::<str>::from(format!("{after}\0"))..)
                .take(*limit);
            RoutingReply::Exchanges(
                page.map(|(name, exchange)| ExchangeDefinition::of(name, exchange))
                    .collect(),
            )
        }
        RoutingCommand::ExchangeGet(name) => {
            let is_new = false;
            RoutingReply::Exchange(find_exchange(topology, name)?, is_new)
        }

        RoutingCommand::BindingList(name, part) => {
            let page = exchanges
                .bindings_from(&find_exchange(topology, name)?.name)
                .take(part.end)
                .skip(part.start);
            RoutingReply::Bindings(page.map(|binding| BindingDefinition::of(binding)).collect())
        }
        RoutingCommand::BindingsTo(name, is_exchange) => RoutingReply::Bindings(
            exchanges
                .bindings_to(name, *is_exchange)
                .map(|binding| BindingDefinition::of(binding))
                .collect(),
        ),

        RoutingCommand::Route(name, key, headers) => {
            let headers = shapes::encode(headers).map_err(invalid_exchange)?;
            let mut queues = SortedSet::new();
            let add = |queue: &str| {
                queues.insert(queue.to_owned());
            };
            exchanges.route(
                &find_exchange(topology, name)?.name,
                &[key],
                Some(Table(&headers)),
                &mut Search::default(),
                add,
            );
            RoutingReply::Queues(queues.into_iter().collect())
        }

        RoutingCommand::HostList => {
            let mut hosts = Vec::from_iter(
                topology
                    .hosts()
                    .by_prefix()
                    .iter()
                    .map(|(prefix, limits)| VirtualHost::of(topology, prefix, *limits)),
            );
            sort_by(&mut hosts, |a, b| a.name.cmp(&b.name));
            RoutingReply::Hosts(hosts)
        }

        RoutingCommand::Declarations(names) => RoutingReply::Declarations(
            names
                .iter()
                .map(|name| exchanges.queues().get(name).map(QueueDeclaration::of))
                .collect(),
        ),
        _ => return Ok(None),
    }))
}

fn change(
    mut editor: ExchangeEditor<'_>,
    user: &Principal,
    command: RoutingCommand,
) -> Result<RoutingReply, Refusal> {
    let ExchangeEditor { cx, topology } = &mut editor;
    let (change, reply) = match command {
        RoutingCommand::RulePut(definition) => return put_rule(cx, topology, &definition),
        RoutingCommand::RuleDelete(name) => return delete_rule(cx, topology, &name),
        RoutingCommand::HostPut(host) => return put_host(editor, host),
        RoutingCommand::HostDelete(name) => return delete_host(editor, &name),
        RoutingCommand::ExchangePut(definition) => {
            let exchange = definition.stored().map_err(invalid_exchange)?;
            let name = definition.name;
            let is_new = find_exchange(topology, &name).is_err();
            let reply = RoutingReply::Exchange(ExchangeDefinition::of(&name, &exchange), is_new);
            (ExchangeChange::Declare(name, exchange), reply)
        }
        RoutingCommand::ExchangeDelete(name) => {
            let is_new = false;
            let reply = RoutingReply::Exchange(find_exchange(topology, &name)?, is_new);
            (
                ExchangeChange::Delete {
                    name,
                    if_unused: false,
                },
                reply,
            )
        }
        RoutingCommand::Bind(binding) => {
            find_exchange(topology, &binding.source)?;
            (
                ExchangeChange::Bind(binding.stored().map_err(invalid_exchange)?),
                RoutingReply::Bindings(vec![binding]),
            )
        }
        RoutingCommand::Unbind(binding) => {
            let stored = find_binding(topology, &binding)?;
            (
                ExchangeChange::Unbind(stored),
                RoutingReply::Bindings(vec![binding]),
            )
        }
        other => unreachable!("not a change of routes: {other:?}"),
    };

    editor
        .change(user, change)
        .map_err(|error| match error.kind {
            ErrorKind::NotFound => missing("destination-not-found", error.text),
            ErrorKind::DiskFull => error.into(),
            _ => invalid_exchange(error.text),
        })?;
    Ok(reply)
}

/// Returns the stored binding that the broker reports as `binding`.
fn find_binding(
    topology: &Topology,
    binding: &BindingDefinition,
) -> Result<ExchangeBinding, Refusal> {
    let BindingDefinition {
        source,
        destination,
        to_exchange,
        ..
    } = binding;
    let found = topology
        .exchanges()
        .bindings_to(destination, *to_exchange)
        .find(|stored| BindingDefinition::of(stored) == *binding);

    let Some(stored) = found else {
        let detail = format!("exchange {source:?} has no such binding to {destination:?}");
        return Err(missing("binding-not-found", detail));
    };
    Ok(ExchangeBinding::clone(stored))
}

fn put_rule(
    cx: &mut Context,
    topology: &mut Topology,
    definition: &ForwardingRule,
) -> Result<RoutingReply, Refusal> {
    let name = &definition.name;
    let rule = Rule::new(definition).map_err(|why| invalid("invalid-rule", why))?;
    let rules = topology.forwarding();
    rules
        .check(name, &rule)
        .map_err(|why| conflict("rule-conflict", why))?;
    let is_new = rules.get(name).is_none();

    topology.define_route(cx, Kind::Forward, name, Some(rule.encode()));
    cx.outbox.info(format!("forwarding rule {name:?} defined"));
    Ok(RoutingReply::Rule(rule.definition(name), is_new))
}

fn delete_rule(
    cx: &mut Context,
    topology: &mut Topology,
    name: &str,
) -> Result<RoutingReply, Refusal> {
    let Some(rule) = topology.forwarding().get(name) else {
        let detail = format!("there is no forwarding rule {name:?}");
        return Err(missing("rule-not-found", detail));
    };
    let definition = rule.definition(name);

    topology.define_route(cx, Kind::Forward, name, None);
    cx.outbox.info(format!("forwarding rule {name:?} deleted"));
    let is_new = false;
    Ok(RoutingReply::Rule(definition, is_new))
}

fn put_host(
    ExchangeEditor { cx, topology }: ExchangeEditor<'_>,
    host: VirtualHost,
) -> Result<RoutingReply, Refusal> {
    let defaults_to_quorum = host
        .defaults_to_quorum()
        .map_err(|why| invalid("invalid-argument", why))?;
    host.check().map_err(|why| invalid("invalid-name", why))?;
    let is_new = !topology
        .hosts()
        .by_prefix()
        .contains_key(&host_prefix(&host.name));
    if is_new && topology.hosts().by_prefix().len() >= MAX_HOSTS {
        return Err(conflict(
            "vhost-limit",
            format!("there can be at most {MAX_HOSTS} virtual hosts"),
        ));
    }

    let limits = HostLimits {
        connections: host.max_connections,
        queues: host.max_queues,
    };
    topology.define_host(cx, &host.name, limits, defaults_to_quorum);
    Ok(RoutingReply::Host(host, is_new))
}

fn delete_host(mut editor: ExchangeEditor<'_>, name: &str) -> Result<RoutingReply, Refusal> {
    let prefix = host_prefix(name);
    let absent = || {
        missing(
            "vhost-not-found",
            format!("there is no virtual host {name:?}"),
        )
    };
    let limits = *editor
        .topology
        .hosts()
        .by_prefix()
        .get(&prefix)
        .ok_or_else(absent)?;

    // An unreachable node would bring the host's queues back, and a later host of the same name
    // would get their messages.
    if let Some(node) = editor.cx.unreachable_node() {
        let detail = format!(
            "cannot delete virtual host {name:?}: node {node:?} is unreachable and may hold its messages; try again when \
             the node is back, or remove it with `cluster abandon-peer`"
        );
        return Err(Refusal {
            kind: RefusalKind::Unavailable,
            code: "node-unreachable",
            detail,
        });
    }

    let count = editor.topology.count_in_host(&prefix);
    if prefix.is_empty() {
        return Err(conflict(
            "vhost-in-use",
            "the virtual host / cannot be deleted".into(),
        ));
    }
    if count > 0 {
        return Err(conflict(
            "vhost-in-use",
            format!("virtual host {name:?} has {count} queues; use force to delete them too"),
        ));
    }

    let host = VirtualHost::of(editor.topology, &prefix, limits);
    editor.remove_host(&prefix);
    let is_new = false;
    Ok(RoutingReply::Host(host, is_new))
}
