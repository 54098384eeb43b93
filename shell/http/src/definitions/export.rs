//! Collects the broker's definitions, and writes them as TOML.

use super::{CONCURRENT, Definition, QueueState, ask, fields_of};
use crate::api::{App, refusal};
use crate::messages::pause;
use crate::problem::Problem;
use crate::{exchanges, forwards, network, settings_json, vhosts};
use futures_util::future::try_join_all;
use packhorse_api::routing::VhostArguments;
use packhorse_broker::{Command, Reply, SettingsCommand, TopicCommand, TopicReply};
use packhorse_model::{Address, QueueName, ShardId, SortedMap, is_system_queue, split_host};
use serde_json::{Map, Value, json};

/// Returns everything that outlasts a restart and is not from the configuration file.
pub(super) async fn current(app: &App) -> Result<Vec<Definition>, Problem> {
    let mut queues = queue_states(app).await?;
    let mut others = topics(app).await?;
    let mut after = Some(String::new());
    while after.is_some() {
        let command = TopicCommand::SubscriptionList {
            topic: None,
            after,
            limit: CONCURRENT,
        };
        let Reply::Topics(TopicReply::Subscriptions(page, more)) =
            ask(app, Command::Topics(command)).await?
        else {
            return Err(Problem::unexpected_reply());
        };
        after = page.last().filter(|_| more).map(|last| last.queue.clone());
        for report in page {
            let state = queues.remove(&report.queue).unwrap_or_default();
            others.extend(
                report
                    .durable
                    .then_some(Definition::Subscription(report.definition, state)),
            );
        }
    }
    for exchange in exchanges::all(app).await? {
        let bindings = exchanges::bindings_from(app, &exchange.name)
            .await?
            .into_iter();
        others.push(Definition::Exchange(exchange));
        others.extend(
            bindings
                .filter(|it| it.to_exchange || queues.contains_key(&it.destination))
                .map(Definition::Binding),
        );
    }
    others.extend(
        forwards::all(app)
            .await?
            .into_iter()
            .map(Definition::Forward),
    );
    let bridges = network::bridge_reports(app, packhorse_broker::NetworkCommand::ClusterBridges)
        .await?
        .into_iter()
        .filter(|bridge| !bridge.from_config);
    others.extend(bridges.map(|bridge| Definition::Bridge(Box::new(bridge.definition))));
    let hosts = vhosts::all(app).await?.into_iter().map(Definition::Vhost);
    Ok(hosts
        .chain(
            queues
                .into_iter()
                .map(|(name, state)| Definition::Queue(name, state)),
        )
        .chain(others)
        .collect())
}

async fn queue_states(app: &App) -> Result<SortedMap<String, QueueState>, Problem> {
    let mut states = SortedMap::new();
    for shard in (0..app.gateway.shards()).map(ShardId) {
        let mut after = Some(String::new());
        while after.is_some() {
            let reply = app
                .gateway
                .ask(
                    shard,
                    Command::QueueList {
                        after,
                        limit: CONCURRENT,
                    },
                )
                .await?;
            let Reply::Queues(mut page) = reply else {
                return Err(refusal(reply));
            };
            after = page
                .queues
                .last()
                .filter(|_| page.more)
                .map(|last| last.name.clone());
            page.queues
                .retain(|queue| !queue.id.is_transient() && !is_system_queue(&queue.name));
            let paused =
                pause::among(app, page.queues.iter().map(|queue| queue.id).collect()).await?;
            let show = |name: &str| {
                ask(
                    app,
                    Command::Settings(SettingsCommand::Show { name: name.into() }),
                )
            };
            let shows: Vec<_> = page.queues.iter().map(|queue| show(&queue.name)).collect();
            let declared = exchanges::declarations(
                app,
                page.queues.iter().map(|queue| queue.name.clone()).collect(),
            )
            .await?;
            for ((reply, queue), declaration) in try_join_all(shows)
                .await?
                .into_iter()
                .zip(page.queues)
                .zip(declared)
            {
                let Reply::Settings(report) = reply else {
                    return Err(Problem::unexpected_reply());
                };
                if let Some(own) = report
                    .own
                    .filter(|_| declaration.as_ref().is_none_or(|it| !it.exclusive))
                {
                    let mut state = QueueState {
                        own,
                        paused: paused.contains(&queue.id),
                        declaration,
                    };
                    state.drop_implied(&queue.name);
                    states.insert(queue.name, state);
                }
            }
        }
    }
    Ok(states)
}

async fn topics(app: &App) -> Result<Vec<Definition>, Problem> {
    let (mut topics, mut after) = (Vec::new(), Some(String::new()));
    while after.is_some() {
        let Reply::Topics(TopicReply::Topics(mut page, more)) = ask(
            app,
            Command::Topics(TopicCommand::List {
                after,
                limit: CONCURRENT,
            }),
        )
        .await?
        else {
            return Err(Problem::unexpected_reply());
        };
        after = page.last().filter(|_| more).map(|last| last.name.clone());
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
        Definition::Exchange(exchange) if split_host(&exchange.name).1.starts_with("amq.") => {
            return None;
        }
        Definition::Vhost(host) => ("vhost", host.name.clone(), limits_of(&host)),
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
    let first = if kind == "binding" { "source" } else { "name" };
    let lines = [(first.into(), name.into())]
        .into_iter()
        .chain(fields)
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| {
            // TOML has no integers beyond 2^63.
            format!(
                "{key} = {}\n",
                toml::Value::try_from(&value).unwrap_or_else(|_| value.to_string().into())
            )
        });
    Some(format!("[[{kind}]]\n{}", lines.collect::<String>()))
}

pub(super) fn limits_of(host: &packhorse_broker::VirtualHost) -> Map<String, Value> {
    fields_of(VhostArguments {
        max_connections: host.max_connections,
        max_queues: host.max_queues,
    })
}

impl QueueState {
    pub(super) fn fields(&self) -> Map<String, Value> {
        let mut fields = settings_json(&self.own);
        // The queue overrides an address pattern with "none", and TOML has no null.
        fields
            .values_mut()
            .filter(|value| value.is_null())
            .for_each(|value| *value = "".into());
        fields.extend(self.paused.then(|| ("paused".into(), true.into())));
        if let Some(it) = &self.declaration {
            let arguments = exchanges::show_arguments(&it.arguments);
            fields.insert(
                "declaration".into(),
                json!({ "durable": it.durable, "auto_delete": it.auto_delete, "arguments": arguments }),
            );
        }
        fields
    }
}
