//! Compares definitions with those of the broker, and applies the differences.

use super::export::address;
use super::{CONCURRENT, Definition, QueueState, ask, fields_of};
use crate::api::App;
use crate::forwards;
use crate::operations::Progress;
use crate::problem::Problem;
use futures_util::{StreamExt, TryStreamExt, stream};
use packhorse_api::definitions::{Difference, Imported};
use packhorse_broker::{
    Command, ForwardingRule, MessageCommand, NetworkCommand, Reply, RoutingCommand, SettingsCommand, TopicCommand,
    TopicReply,
};
use packhorse_model::{PolicySetting, SortedMap, SortedSet};
use serde_json::Map;

fn differences(existing: &Definition, wanted: &Definition) -> Vec<Difference> {
    let [old, new] = [existing, wanted].map(|definition| match definition {
        Definition::Queue(_, state) | Definition::Subscription(_, state) => {
            let mut fields = state.fields();
            fields.insert("paused".into(), state.paused.into());
            fields
        }
        Definition::Topic(_) => Map::new(),
        Definition::Forward(rule) => fields_of(forwards::shape(rule.clone())),
        Definition::Bridge(bridge) => {
            let mut fields = crate::network::bridge_fields((**bridge).clone());
            // Reports never have the stored password, so one in the document always replaces it.
            fields.insert("password".into(), bridge.password.as_ref().map(|_| "(hidden)").into());
            fields
        }
    });
    let difference = |setting: &String| {
        let [old, new] = [&old, &new].map(|fields| fields.get(setting).cloned().unwrap_or_default());
        (old != new).then(|| Difference { definition: wanted.identity(), setting: setting.clone(), old, new })
    };
    old.keys().chain(new.keys()).collect::<SortedSet<_>>().into_iter().filter_map(difference).collect()
}

pub(super) struct Change {
    line: usize,
    definition: Definition,
    is_new: bool,
}

/// Fails if a change would lose messages or a password.
pub(super) fn plan(
    wanted: Vec<(usize, Definition)>,
    current: Vec<Definition>,
) -> Result<(Vec<Change>, Imported), Problem> {
    check_rules(&wanted, &current)?;
    let current: SortedMap<_, _> = current.into_iter().map(|definition| (definition.identity(), definition)).collect();
    let (mut changes, mut summary) = (Vec::new(), Imported::default());
    for (line, definition) in wanted {
        let identity = definition.identity();
        let existing = current.get(&identity);
        if existing == Some(&definition) {
            summary.unchanged += 1;
            continue;
        }
        if let Some(problem) = existing.and_then(|existing| conflict(existing, &definition)) {
            let detail = format!("line {line}: {identity} {problem}; nothing was imported");
            return Err(Problem::conflict("definition-conflict", detail));
        }
        summary.changes.extend(existing.into_iter().flat_map(|existing| differences(existing, &definition)));
        changes.push(Change { line, definition, is_new: existing.is_none() });
        if existing.is_none() { summary.created.push(identity) } else { summary.updated.push(identity) }
    }
    Ok((changes, summary))
}

fn check_rules(wanted: &[(usize, Definition)], current: &[Definition]) -> Result<(), Problem> {
    let all = current.iter().map(|it| (None, it)).chain(wanted.iter().map(|(line, it)| (Some(line), it)));
    let rules = all.filter_map(|(line, it)| if let Definition::Forward(rule) = it { Some((line, rule)) } else { None });
    let (lines, rules): (Vec<_>, Vec<_>) = rules.unzip();
    match ForwardingRule::check_all(&rules) {
        Err((index, why)) if let Some(line) = lines[index] => {
            Err(Problem::conflict("definition-conflict", format!("line {line}: {why}; nothing was imported")))
        }
        _ => Ok(()),
    }
}

fn conflict(existing: &Definition, wanted: &Definition) -> Option<&'static str> {
    match (existing, wanted) {
        (Definition::Subscription(old, _), Definition::Subscription(new, _)) if old != new => {
            Some("exists with another topic, selector or mode; delete it first")
        }
        (_, Definition::Bridge(bridge)) if bridge.user.is_some() && bridge.password.is_none() => {
            Some("has a user, so changing it needs the password too")
        }
        _ => None,
    }
}

/// Bridges and rules come last, because they would create queues with default settings. A bridge would also empty those
/// that are to be paused.
pub(super) async fn apply(app: &App, changes: Vec<Change>, progress: &Progress) -> Result<(), Problem> {
    let (bridges, others): (Vec<_>, _) = changes
        .into_iter()
        .partition(|change| matches!(change.definition, Definition::Bridge(_) | Definition::Forward(_)));
    for changes in [others, bridges] {
        let run = |change: Change| async move {
            if !progress.may_continue() {
                return Ok::<_, Problem>(());
            }
            let line = change.line;
            change.apply(app).await.map_err(|problem| {
                let advice = "other definitions may have been imported, and importing again is safe";
                Problem { detail: format!("line {line}: {}; {advice}", problem.detail), ..problem }
            })?;
            progress.update(|operation| {
                operation.scanned += 1;
                operation.messages += 1;
            });
            Ok(())
        };
        stream::iter(changes).map(Ok).try_for_each_concurrent(CONCURRENT, run).await?;
    }
    Ok(())
}

impl Change {
    async fn apply(self, app: &App) -> Result<(), Problem> {
        match self.definition {
            Definition::Queue(name, state) if self.is_new => {
                ask(app, Command::Settings(SettingsCommand::Declare { name: address("queue", &name), own: state.own }))
                    .await?;
                if state.paused { pause(app, name, true).await } else { Ok(()) }
            }
            Definition::Queue(name, state) => update(app, name, state).await,
            Definition::Topic(name) => {
                ask(app, Command::Topics(TopicCommand::Put(address("topic", &name)))).await.map(drop)
            }
            Definition::Subscription(mut subscription, state) => {
                subscription.topic = address("topic", &subscription.topic);
                match ask(app, Command::Topics(TopicCommand::SubscriptionPut(subscription))).await? {
                    _ if self.is_new && state == QueueState::default() => Ok(()),
                    Reply::Topics(TopicReply::Subscription(report, _)) => update(app, report.queue, state).await,
                    _ => Err(Problem::unexpected_reply()),
                }
            }
            Definition::Forward(rule) => forwards::ask(app, RoutingCommand::RulePut(rule)).await.map(drop),
            Definition::Bridge(bridge) => ask(app, Command::Network(NetworkCommand::BridgePut(bridge))).await.map(drop),
        }
    }
}

async fn update(app: &App, name: String, state: QueueState) -> Result<(), Problem> {
    let unset = PolicySetting::ALL.iter().map(|setting| setting.name.into()).collect();
    ask(app, Command::Settings(SettingsCommand::Update { name: name.clone(), set: state.own, unset })).await?;
    pause(app, name, state.paused).await
}

async fn pause(app: &App, queue: String, paused: bool) -> Result<(), Problem> {
    ask(app, Command::Messages { queue, command: MessageCommand::Pause(paused) }).await.map(drop)
}
