//! Commands about forwarding rules, virtual hosts, exchanges and policies, on the registry.

mod parameters;

use super::{Executor, Step, conflict, invalid, missing};
use packhorse_access::Role;
use packhorse_catalog::{Command, Condition, Disposal, ExchangeBinding, Key, Kind, Mode};
use packhorse_content::table::{Properties, Table};
use packhorse_engine::command::{
    self, BindingDefinition, ExchangeDefinition, ForwardingRule, ImportPlan, PolicyCommand,
    QueueDeclaration, Refusal, Reply, RoutingCommand, RoutingReply, VirtualHost,
};
use packhorse_engine::context::Context;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{
    AgentMail, Body, CommandStep, DefinitionsMail, ExchangeChange, HostLimits, Principal,
    QueueAction, REGISTRY,
};
use packhorse_engine::storage::Due;
use packhorse_engine::topology::{
    ExchangeEditor, Outcomes, RouteChange, Rule, Search, Topology, check_current, define_host,
    shapes,
};
use packhorse_model::{Host, QueueName, SortedSet, host_prefix, sort_by};

const MAX_HOSTS: usize = 10_000;

/// A checked change, and the reply for its success.
type Prepared = Result<(RouteChange, RoutingReply), Refusal>;

fn wrap(reply: RoutingReply) -> Reply {
    Reply::Routing(reply)
}

fn reply_mail(id: u64, reply: Reply) -> Due {
    Due::mail(REGISTRY, CommandStep::Reply(reply).of(id))
}

/// Returns the mail that runs a command again.
fn retry_mail(id: u64, user: &Principal, routing: RoutingCommand) -> Body {
    let command = command::Command::As {
        user: user.clone(),
        command: Box::new(command::Command::Routing(routing)),
    };
    CommandStep::Run(command).of(id)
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
            RoutingCommand::QueueTouch(name) => (name, QueueAction::Inspect),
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
            RoutingCommand::Policies(command) => return self.run_policy_command(id, user, command),
            _ => return self.run_as_admin(id, user, command),
        };

        // Only commands on queues get here. The agent runs them with the user's rights.
        self.topology.check_exclusive_user(self.cx, user, &name)?;
        let mut intent = self.admin.intents.remove(&id).unwrap_or_default();
        intent.user = user.clone();
        self.cx
            .outbox
            .post(AgentMail::Manage(id, intent, parse(&name)?, action).into());
        Ok(None)
    }

    fn run_policy_command(&mut self, id: u64, user: &Principal, command: PolicyCommand) -> Step {
        let is_change = matches!(
            command,
            PolicyCommand::Put(_) | PolicyCommand::PutAll(_) | PolicyCommand::Delete(_)
        );
        let retry = retry_mail(id, user, RoutingCommand::Policies(command.clone()));
        if is_change && self.cx.may_await_read_lease() {
            self.cx.when_current(Due::mail(REGISTRY, retry));
            return Ok(None);
        }

        let (change, reply) = match self
            .topology
            .prepare_policy_command(self.cx, user, &command)
        {
            Ok(prepared) => prepared,
            Err(refusal) if is_change => return self.refuse_change(id, refusal),
            Err(refusal) => return Err(refusal),
        };

        let reply = wrap(RoutingReply::Policies(reply));
        let Some(change) = change else {
            return Ok(Some(reply));
        };
        let in_force = DefinitionsMail::WhenPoliciesInForce(reply_mail(id, reply));
        self.submit(id, change, Due::mail(REGISTRY, in_force.into()), retry)
    }

    /// Runs a command about forwarding rules, hosts or exchanges, which needs the role admin.
    fn run_as_admin(&mut self, id: u64, user: &Principal, command: RoutingCommand) -> Step {
        if self.cx.access.role(user) != Some(Role::Admin) {
            let error = Error::new(ErrorKind::Unauthorized, "this command needs the role admin");
            return Err(error.into());
        }
        if let Some(reply) = query(self.cx, self.topology, &command)? {
            return Ok(Some(wrap(reply)));
        }

        let retry = retry_mail(id, user, command.clone());
        if self.cx.may_await_read_lease() {
            self.cx.when_current(Due::mail(REGISTRY, retry));
            return Ok(None);
        }
        if let RoutingCommand::Bind(binding) = &command
            && self.topology.is_reconciling(self.cx, &binding.destination)
        {
            self.cx.when_replicated(Due::mail(REGISTRY, retry));
            return Ok(None);
        }

        let editor = ExchangeEditor {
            cx: self.cx,
            topology: self.topology,
        };
        match prepare(editor, user, command) {
            Ok((change, reply)) => self.submit(id, change, reply_mail(id, wrap(reply)), retry),
            Err(refusal) => self.refuse_change(id, refusal),
        }
    }

    fn submit(&mut self, id: u64, change: RouteChange, done: Due, retry: Body) -> Step {
        let outcomes = Outcomes {
            done,
            retry,
            fail: move |error: Error| reply_mail(id, Reply::Refused(error.into())),
        };
        change.submit(self.cx, self.topology, outcomes);
        Ok(None)
    }

    fn refuse_change(&mut self, id: u64, refusal: Refusal) -> Step {
        if self.cx.mode() == Mode::Single {
            return Err(refusal);
        }

        // The refusal may rest on an outdated catalog, or on a change that other nodes lack.
        check_current(self.cx)?;
        self.cx
            .when_replicated(reply_mail(id, Reply::Refused(refusal)));
        Ok(None)
    }
}

/// Answers a read-only command. Returns `None` if the command changes something.
fn query(
    cx: &Context,
    topology: &Topology,
    command: &RoutingCommand,
) -> Result<Option<RoutingReply>, Refusal> {
    let exchanges = topology.exchanges();
    Ok(Some(match command {
        RoutingCommand::CheckImport(plan) => {
            check_import(cx, topology, plan).map_err(|why| {
                conflict(
                    "definition-conflict",
                    format!("{why}; nothing was imported"),
                )
            })?;
            RoutingReply::Done
        }
        RoutingCommand::ParameterList => RoutingReply::Parameters(parameters::list(cx)),
        RoutingCommand::RuleList => {
            RoutingReply::Rules(topology.forwarding().definitions().collect())
        }

        RoutingCommand::ExchangeList(after, limit) => {
            let page = exchanges.all().iter_after(Some(after)).take(*limit);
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
            let exchange = find_exchange(topology, name)?;
            let page = exchanges
                .bindings_from(&exchange.name)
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
                Some(&Properties {
                    headers: Some(Table(&headers)),
                    ..Properties::default()
                }),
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

fn check_import(cx: &Context, topology: &Topology, plan: &ImportPlan) -> Result<(), String> {
    let hosts = topology.hosts().by_prefix();
    let is_new = |host: &&VirtualHost| !hosts.contains_key(&host_prefix(&host.name));
    if plan.hosts.iter().filter(is_new).count() > MAX_HOSTS.saturating_sub(hosts.len()) {
        return Err(format!("there can be at most {MAX_HOSTS} virtual hosts"));
    }

    parameters::check_capacity(cx, plan.parameters)?;
    topology.check_import(cx, plan).map_err(|error| error.text)
}

fn prepare(mut editor: ExchangeEditor<'_>, user: &Principal, command: RoutingCommand) -> Prepared {
    let ExchangeEditor { cx, topology } = &mut editor;
    let (change, reply) = match command {
        RoutingCommand::RulePut(definition) => return put_rule(cx, topology, &definition),
        RoutingCommand::RuleDelete(name) => return delete_rule(cx, topology, &name),
        RoutingCommand::ParameterPut(parameter) => return parameters::put(cx, parameter),
        RoutingCommand::ParameterDelete(name) => return parameters::delete(cx, &name),
        RoutingCommand::HostPut(host) => return put_host(cx, topology, host),
        RoutingCommand::HostDelete(name) => return delete_host(cx, topology, &name),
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

    let change = editor
        .prepare(user, &change)
        .map_err(|error| match error.kind {
            ErrorKind::NotFound => missing("destination-not-found", error.text),
            ErrorKind::DiskFull | ErrorKind::NotJoined => error.into(),
            _ => invalid_exchange(error.text),
        })?;
    Ok((change, reply))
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

fn put_rule(cx: &Context, topology: &Topology, definition: &ForwardingRule) -> Prepared {
    let name = &definition.name;
    let rule = Rule::new(definition).map_err(|why| invalid("invalid-rule", why))?;
    let rules = topology.forwarding();
    rules
        .check(name, &rule)
        .map_err(|why| conflict("rule-conflict", why))?;
    let is_new = rules.get(name).is_none();

    let reply = RoutingReply::Rule(rule.definition(name), is_new);
    let value = rule.encode();
    if cx
        .catalog
        .value(Kind::Forward, name)
        .is_some_and(|old| *old == value)
    {
        return Ok((RouteChange::Unchanged(Key::new(Kind::Forward, name)), reply));
    }

    let mut command = Command::new().require(cx.catalog.unchanged(Kind::Forward, name));
    if cx.mode() != Mode::Single {
        // A rule that another node adds meanwhile could close a loop with this one.
        let count = cx.catalog.list(Kind::Forward, "").count();
        command = command.require(Condition::FewerThan {
            kind: Kind::Forward,
            prefix: String::new(),
            limit: count as u32 + 1,
        });
    }
    Ok((
        RouteChange::Command(command.put(Kind::Forward, name, value)),
        reply,
    ))
}

fn delete_rule(cx: &Context, topology: &Topology, name: &str) -> Prepared {
    let Some(rule) = topology.forwarding().get(name) else {
        let detail = format!("there is no forwarding rule {name:?}");
        return Err(missing("rule-not-found", detail));
    };
    let definition = rule.definition(name);

    let command = Command::new()
        .require(cx.catalog.unchanged(Kind::Forward, name))
        .delete(Kind::Forward, name, Disposal::Discard);
    let is_new = false;
    Ok((
        RouteChange::Command(command),
        RoutingReply::Rule(definition, is_new),
    ))
}

fn put_host(cx: &mut Context, topology: &Topology, host: VirtualHost) -> Prepared {
    let defaults_to_quorum = host
        .defaults_to_quorum()
        .map_err(|why| invalid("invalid-argument", why))?;
    host.metadata
        .check()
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
    let command = define_host(
        cx,
        &host.name,
        limits,
        defaults_to_quorum,
        host.metadata.clone(),
    );
    Ok((
        RouteChange::Command(command),
        RoutingReply::Host(host, is_new),
    ))
}

fn delete_host(cx: &Context, topology: &Topology, name: &str) -> Prepared {
    let prefix = host_prefix(name);
    let absent = || {
        missing(
            "vhost-not-found",
            format!("there is no virtual host {name:?}"),
        )
    };
    let limits = *topology
        .hosts()
        .by_prefix()
        .get(&prefix)
        .ok_or_else(absent)?;

    let count = topology.count_in_host(&prefix);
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

    let host = VirtualHost::of(topology, &prefix, limits);
    let mut command = Command::new()
        .require(cx.catalog.unchanged(Kind::VirtualHost, name))
        .delete(Kind::VirtualHost, name, Disposal::DeadLetter);
    if cx.mode() != Mode::Single {
        command = command.require(Condition::FewerThan {
            kind: Kind::Queue,
            prefix,
            limit: 1,
        });
    }

    let is_new = false;
    Ok((
        RouteChange::Command(command),
        RoutingReply::Host(host, is_new),
    ))
}
