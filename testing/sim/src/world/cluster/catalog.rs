//! Changes definitions on random nodes, and compares what is in force on each.

use super::{Request, World, breach, is_ready, query};
use crate::draw::Draw;
use packhorse_broker::{
    Command, NetworkCommand, NetworkReply, Reply, SettingsCommand, SubscriptionDefinition,
    TopicCommand, TopicReply,
};
use packhorse_history::Definitions;
use packhorse_model::PolicyPatch;
use packhorse_workload::cluster::{Change, Rule};
use std::task::Poll;

/// The commands that await a reply, each with the queue that must exist if it succeeds.
#[derive(Debug, Default)]
pub(super) struct Operator(Vec<(Request, Option<String>)>);

fn setting(name: &str, value: &str) -> PolicyPatch {
    let mut patch = PolicyPatch::default();
    patch.set(name, value).expect("the setting is valid");
    patch
}

impl Operator {
    /// Declares the rule's queue on one of the first two nodes, which form every cluster.
    pub(super) fn declare(&mut self, world: &mut World, rule: Rule, draw: &mut Draw) {
        if let Some((queue, name, value)) = rule.declaration(draw) {
            let command = SettingsCommand::Declare {
                name: queue.into(),
                own: setting(name, value),
            };
            world.books.cluster.oracle.define(queue.into());
            self.0.push((
                Request::send(world, draw.below(2), Command::Settings(command)),
                None,
            ));
        }
    }

    pub(super) fn change(&mut self, world: &mut World, draw: &mut Draw) {
        let host = draw.below(world.hosts.len());
        let change = Change::draw(draw);
        let kept = if let Change::Keep(name) = &change {
            Some(name.clone())
        } else {
            None
        };

        let limit = |value: u32| setting("max_deliveries", &value.to_string());
        let command = match change {
            Change::Keep(name) => Command::Settings(SettingsCommand::Declare {
                name,
                own: PolicyPatch::default(),
            }),
            Change::Declare(name, value) => Command::Settings(SettingsCommand::Declare {
                name,
                own: limit(value),
            }),
            Change::Update(name, value) => Command::Settings(SettingsCommand::Update {
                name,
                set: limit(value),
                unset: Vec::new(),
            }),
            Change::Delete(name) => Command::QueueDelete {
                name,
                force: false,
                by: None,
            },
            Change::Subscribe(name) => {
                let definition = SubscriptionDefinition {
                    name: Some(name.clone()),
                    topic: name,
                    shared: true,
                    ..SubscriptionDefinition::default()
                };
                Command::Topics(TopicCommand::SubscriptionPut(definition))
            }
            Change::Unsubscribe(name) => {
                Command::Topics(TopicCommand::SubscriptionDelete { name, force: false })
            }
        };
        if is_ready(world, host) {
            self.0.push((Request::send(world, host, command), kept));
        }
    }

    pub(super) fn read_replies(&mut self, world: &mut World) {
        self.0.retain(|(request, kept)| {
            let reply = request.poll(world);
            if let (Poll::Ready(Some(Reply::Created { .. })), Some(name)) = (&reply, kept) {
                world.books.cluster.oracle.define(name.clone());
                check_ready_nodes_have(world, name);
            }
            reply.is_pending()
        });
    }

    pub(super) fn is_idle(&self) -> bool {
        self.0.is_empty()
    }
}

/// Checks that no node is ready without a queue whose declaration was acknowledged.
fn check_ready_nodes_have(world: &mut World, name: &str) {
    for host in 0..world.hosts.len() {
        let get = Command::QueueGet { name: name.into() };
        if is_ready(world, host) && matches!(query(world, host, get), Some(Reply::Refused(_))) {
            let what =
                format!("catalog: node {host} is ready without the acknowledged queue {name}");
            world.breaches.push(breach(what));
        }
    }
}

/// Describes a definition that is not the same on all nodes.
pub(super) fn difference(world: &mut World) -> Option<String> {
    match (0..world.hosts.len())
        .map(|host| definitions(world, host))
        .collect::<Option<Vec<_>>>()
    {
        Some(all) => world.books.cluster.oracle.catalog_difference(&all),
        None => Some("catalog: a node does not list its definitions".into()),
    }
}

fn definitions(world: &mut World, host: usize) -> Option<Definitions> {
    let mut all = Definitions::new();
    let limit = 1_000;
    for shard in 0..world.hosts[host].setup.shards {
        let Reply::Queues(page) =
            world.ask(host, shard, Command::QueueList { after: None, limit })?
        else {
            return None;
        };

        // The other queues are those that a node creates for its own needs.
        for queue in page
            .queues
            .into_iter()
            .filter(|queue| matches!(queue.name.get(..4), Some("net." | "ops.")))
        {
            let show = Command::Settings(SettingsCommand::Show {
                name: queue.name.clone(),
            });
            let Reply::Settings(report) = query(world, host, show)? else {
                return None;
            };
            all.insert(
                queue.name,
                format!("{:?}, {:?}", report.own, queue.settings),
            );
        }
    }

    let list = Command::Topics(TopicCommand::SubscriptionList {
        topic: None,
        after: None,
        limit,
    });
    let Reply::Topics(TopicReply::Subscriptions(subscriptions, _)) = query(world, host, list)?
    else {
        return None;
    };

    all.extend(
        subscriptions
            .into_iter()
            .map(|subscription| (subscription.queue, format!("{:?}", subscription.definition))),
    );

    let catalog = query(world, host, Command::Network(NetworkCommand::Catalog))?;
    let Reply::Network(NetworkReply::Catalog(catalog)) = catalog else {
        return None;
    };

    all.insert(
        "the digest".into(),
        format!("{:?}", (catalog.definitions, catalog.digest)),
    );
    Some(all)
}
