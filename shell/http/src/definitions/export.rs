//! Collects the broker's definitions, and writes them as TOML.

use super::{CONCURRENT, Definition, QueueState, ask, fields_of};
use crate::api::{App, refusal};
use crate::messages::pause;
use crate::problem::Problem;
use crate::request::next_cursor;
use crate::{exchanges, forwards, network, parameters, policies, settings_json, vhosts};
use futures_util::future::try_join_all;
use packhorse_api::routing::VhostArguments;
use packhorse_broker::{
    Command, NetworkCommand, QueueReport, Reply, SettingsCommand, TopicCommand, TopicReply,
};
use packhorse_model::{Address, FullName, QueueName, ShardId, SortedMap, is_system_queue};
use serde_json::{Map, Value, json};

/// Returns everything that outlasts a restart and is not from the configuration file.
pub(super) async fn current(app: &App) -> Result<Vec<Definition>, Problem> {
    let mut queues = queue_states(app).await?;
    let mut others = topics(app).await?;
    others.extend(durable_subscriptions(app, &mut queues).await?);
    others.extend(exchanges_and_bindings(app, &queues).await?);

    for rule in forwards::all(app).await? {
        others.push(Definition::Forward(rule));
    }

    for parameter in parameters::all(app).await? {
        others.push(Definition::Parameter(parameter));
    }

    for bridge in network::bridge_reports(app, NetworkCommand::ClusterBridges).await? {
        if !bridge.from_config {
            others.push(Definition::Bridge(Box::new(bridge.definition)));
        }
    }

    let hosts = vhosts::all(app).await?.into_iter().map(Definition::Vhost);
    let policies = policies::all(app, None, None)
        .await?
        .into_iter()
        .map(|policy| Definition::Policy(Box::new(policy)));
    let queues = queues
        .into_iter()
        .map(|(name, state)| Definition::Queue(name, state));
    Ok(hosts.chain(policies).chain(queues).chain(others).collect())
}

/// The state of each exported queue, by name.
type QueueStates = SortedMap<String, QueueState>;

/// Returns the durable subscriptions, and removes the queues of all subscriptions from `queues`.
async fn durable_subscriptions(
    app: &App,
    queues: &mut QueueStates,
) -> Result<Vec<Definition>, Problem> {
    let mut subscriptions = Vec::new();
    let mut after = Some(String::new());
    while after.is_some() {
        let command = TopicCommand::SubscriptionList {
            topic: None,
            after,
            limit: CONCURRENT,
        };
        let reply = ask(app, Command::Topics(command)).await?;
        let Reply::Topics(TopicReply::Subscriptions(page, more)) = reply else {
            return Err(Problem::unexpected_reply());
        };

        after = next_cursor(&page, more, |report| &report.queue);
        for report in page {
            let state = queues.remove(&report.queue).unwrap_or_default();
            if report.durable {
                subscriptions.push(Definition::Subscription(report.definition, state));
            }
        }
    }
    Ok(subscriptions)
}

/// Returns each exchange, followed by its bindings to exchanges and to exported queues.
async fn exchanges_and_bindings(
    app: &App,
    queues: &QueueStates,
) -> Result<Vec<Definition>, Problem> {
    let mut definitions = Vec::new();
    for exchange in exchanges::all(app).await? {
        let bindings = exchanges::bindings_from(app, &exchange.name).await?;
        definitions.push(Definition::Exchange(exchange));
        for binding in bindings {
            if binding.to_exchange || queues.contains_key(&binding.destination) {
                definitions.push(Definition::Binding(binding));
            }
        }
    }
    Ok(definitions)
}

async fn queue_states(app: &App) -> Result<QueueStates, Problem> {
    let mut states = QueueStates::new();
    for shard in (0..app.gateway.shards()).map(ShardId) {
        let mut after = Some(String::new());
        while after.is_some() {
            let command = Command::QueueList {
                after,
                limit: CONCURRENT,
            };
            let reply = app.gateway.ask(shard, command).await?;
            let Reply::Queues(mut page) = reply else {
                return Err(refusal(reply));
            };

            after = next_cursor(&page.queues, page.more, |queue| &queue.name);
            page.queues
                .retain(|queue| !queue.id.is_transient() && !is_system_queue(&queue.name));
            add_states(app, page.queues, &mut states).await?;
        }
    }
    Ok(states)
}

/// Looks up the state of each queue, and adds it unless the queue is exclusive.
async fn add_states(
    app: &App,
    queues: Vec<QueueReport>,
    states: &mut QueueStates,
) -> Result<(), Problem> {
    let paused = pause::among(app, queues.iter().map(|queue| queue.id).collect()).await?;
    let names = queues.iter().map(|queue| queue.name.clone()).collect();
    let declarations = exchanges::declarations(app, names).await?;

    let mut lookups = Vec::new();
    for queue in &queues {
        let name = queue.name.clone();
        lookups.push(ask(app, Command::Settings(SettingsCommand::Show { name })));
    }

    let replies = try_join_all(lookups).await?;

    for ((queue, reply), declaration) in queues.into_iter().zip(replies).zip(declarations) {
        let Reply::Settings(report) = reply else {
            return Err(Problem::unexpected_reply());
        };

        let is_exclusive = declaration
            .as_ref()
            .is_some_and(|declared| declared.exclusive);
        if !is_exclusive && let Some(own) = report.own {
            let mut state = QueueState {
                own,
                paused: paused.contains(&queue.id),
                declaration,
            };
            state.drop_implied(&queue.name);
            states.insert(queue.name, state);
        }
    }
    Ok(())
}

async fn topics(app: &App) -> Result<Vec<Definition>, Problem> {
    let mut topics = Vec::new();
    let mut after = Some(String::new());
    while after.is_some() {
        let command = TopicCommand::List {
            after,
            limit: CONCURRENT,
        };
        let reply = ask(app, Command::Topics(command)).await?;
        let Reply::Topics(TopicReply::Topics(mut page, more)) = reply else {
            return Err(Problem::unexpected_reply());
        };
        after = next_cursor(&page, more, |topic| &topic.name);
        page.retain(|topic| QueueName::new(&topic.name).is_ok_and(|name| !name.is_temporary()));
        topics.extend(page.into_iter().map(|topic| Definition::Topic(topic.name)));
    }
    Ok(topics)
}

/// Adds the scheme to a name that would otherwise be read as an address.
pub(super) fn address(scheme: &str, name: &str) -> String {
    match Address::parse(name) {
        Ok(Address::Queue(plain)) if plain.as_str() == name => name.into(),
        _ => format!("{scheme}://{name}"),
    }
}

/// Returns a TOML table that begins with the name, unless every broker has the definition.
pub(super) fn table(definition: Definition) -> Option<String> {
    let (kind, name, fields) = match definition {
        Definition::User(..) => return None,
        Definition::Vhost(host)
            if host == vhosts::definition("/".into(), &VhostArguments::default()) =>
        {
            return None;
        }
        Definition::Exchange(exchange)
            if FullName::parse(&exchange.name).local().starts_with("amq.") =>
        {
            return None;
        }
        Definition::Vhost(host) => ("vhost", host.name.clone(), limits_of(&host)),
        Definition::Parameter(parameter) => (
            "global_parameter",
            parameter.name,
            fields_of(json!({ "json": parameter.json })),
        ),
        Definition::Policy(policy) => (
            "policy",
            policy.id.name.clone(),
            fields_of(policies::shape(*policy)),
        ),
        Definition::Exchange(exchange) => (
            "exchange",
            exchange.name.clone(),
            fields_of(exchanges::shape(exchange)),
        ),
        Definition::Binding(binding) => (
            "binding",
            binding.source.clone(),
            fields_of(exchanges::binding_shape(binding)),
        ),
        Definition::Queue(name, state) => ("queue", address("queue", &name), state.fields()),
        Definition::Topic(name) => ("topic", address("topic", &name), Map::new()),
        Definition::Subscription(subscription, state) => {
            let own = [
                ("topic", json!(address("topic", &subscription.topic))),
                ("client_id", json!(subscription.client_id)),
                ("shared", json!(subscription.shared)),
                ("selector", json!(subscription.selector)),
                ("no_local", json!(subscription.no_local.then_some(true))),
                (
                    "configured",
                    json!(subscription.is_client_defined.then_some(false)),
                ),
                ("core_filter", json!(subscription.core_filter)),
            ];
            let fields = own
                .into_iter()
                .map(|(key, value)| (key.into(), value))
                .chain(state.fields());
            (
                "subscription",
                subscription.name.unwrap_or_default(),
                fields.collect(),
            )
        }
        Definition::Forward(rule) => (
            "forward",
            rule.name.clone(),
            fields_of(forwards::shape(rule)),
        ),
        Definition::Bridge(bridge) => (
            "bridge",
            bridge.name.clone(),
            network::bridge_fields(*bridge),
        ),
    };

    Some(format_table(kind, name, fields))
}

fn format_table(kind: &str, name: String, fields: Map<String, Value>) -> String {
    let name_key = if kind == "binding" { "source" } else { "name" };
    let first = (name_key.to_owned(), Value::from(name));

    let mut table = format!("[[{kind}]]\n");
    for (key, value) in std::iter::once(first).chain(fields) {
        if value.is_null() {
            continue;
        }
        // TOML has no integers beyond 2^63, so these become strings.
        let value = toml::Value::try_from(&value).unwrap_or_else(|_| value.to_string().into());
        table += &format!("{key} = {value}\n");
    }
    table
}

pub(super) fn limits_of(host: &packhorse_broker::VirtualHost) -> Map<String, Value> {
    fields_of(vhosts::arguments(host))
}

impl QueueState {
    pub(super) fn fields(&self) -> Map<String, Value> {
        let mut fields = settings_json(&self.own);
        // Null means that the queue lifts the setting of an address pattern. TOML has no null, so
        // it becomes an empty string.
        for value in fields.values_mut().filter(|value| value.is_null()) {
            *value = "".into();
        }

        if self.paused {
            fields.insert("paused".into(), true.into());
        }
        if let Some(declaration) = &self.declaration {
            let arguments = exchanges::show_arguments(&declaration.arguments);
            fields.insert(
                "declaration".into(),
                json!({
                    "durable": declaration.durable,
                    "auto_delete": declaration.auto_delete,
                    "arguments": arguments,
                }),
            );
            if let Some(ignored) = exchanges::show_ignored(&declaration.ignored_arguments) {
                fields["declaration"]["ignored_arguments"] = json!(ignored);
            }
        }
        fields
    }
}
