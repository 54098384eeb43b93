//! Compares definitions with those of the broker, and applies the differences.

use super::export::{address, limits_of};
use super::{CONCURRENT, Definition, QueueState, ask, fields_of};
use crate::access::Caller;
use crate::api::App;
use crate::forwards;
use crate::operations::Progress;
use crate::problem::Problem;
use futures_util::{StreamExt, TryStreamExt, stream};
use packhorse_access::{Access, Role, User, Users};
use packhorse_api::definitions::{Difference, Imported};
use packhorse_broker::{
    Command, ForwardingRule, MessageCommand, NetworkCommand, Reply, RoutingCommand,
    SettingsCommand, TopicCommand, TopicReply,
};
use packhorse_model::{PolicySetting, SortedMap, SortedSet, host_of, split_host};
use serde_json::Map;

fn differences(existing: &Definition, wanted: &Definition) -> Vec<Difference> {
    let [old, new] = [existing, wanted].map(|definition| match definition {
        Definition::Queue(_, state) | Definition::Subscription(_, state) => {
            let mut fields = state.fields();
            fields.insert("paused".into(), state.paused.into());
            if let Definition::Subscription(subscription, _) = definition {
                fields.insert(
                    "configured".into(),
                    (!subscription.is_client_defined).into(),
                );
                fields.insert(
                    "core_filter".into(),
                    subscription.core_filter.clone().into(),
                );
            }
            fields
        }
        Definition::Topic(_)
        | Definition::Exchange(_)
        | Definition::Binding(_)
        | Definition::User(..) => Map::new(),
        Definition::Vhost(host) => limits_of(host),
        Definition::Forward(rule) => fields_of(forwards::shape(rule.clone())),
        Definition::Bridge(bridge) => {
            let mut fields = crate::network::bridge_fields((**bridge).clone());
            // Reports never have the stored password, so one in the document always replaces it.
            fields.insert(
                "password".into(),
                bridge.password.as_ref().map(|_| "(hidden)").into(),
            );
            fields
        }
    });
    let difference = |setting: &String| {
        let [old, new] =
            [&old, &new].map(|fields| fields.get(setting).cloned().unwrap_or_default());
        (old != new).then(|| Difference {
            definition: wanted.identity(),
            setting: setting.clone(),
            old,
            new,
        })
    };
    old.keys()
        .chain(new.keys())
        .collect::<SortedSet<_>>()
        .into_iter()
        .filter_map(difference)
        .collect()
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
    access: &Access,
) -> Result<(Vec<Change>, Imported), Problem> {
    check_rules(&wanted, &current).and(check_references(&wanted, &current))?;
    let current: SortedMap<_, _> = current
        .into_iter()
        .map(|definition| (definition.identity(), definition))
        .collect();
    let (mut changes, mut summary) = (Vec::new(), Imported::default());
    let roles = wanted.iter().filter_map(|(_, it)| {
        if let Definition::User(_, user) = it {
            Some(user.role)
        } else {
            None
        }
    });
    if access.is_open() && roles.map(|role| role == Role::Admin).max() == Some(false) {
        let remedy = "add one with `packhorse user add NAME --role admin --data DIR`";
        summary.warnings.push(format!(
            "the users make a login necessary, and none is an administrator; {remedy}"
        ));
    }
    for (line, mut definition) in wanted {
        let identity = definition.identity();
        let existing = current.get(&identity);
        if let Definition::Queue(name, new) = &mut definition {
            if let (Some(Definition::Queue(_, old)), None) = (existing, &new.declaration) {
                new.declaration.clone_from(&old.declaration);
            }
            new.drop_implied(name);
        }
        if let (Some(Definition::Subscription(old, _)), Definition::Subscription(new, _)) =
            (existing, &mut definition)
        {
            // An operator's subscription never passes to a client, and a document need not repeat a client's spelling.
            new.is_client_defined &= old.is_client_defined;
            new.core_filter = new.core_filter.take().or_else(|| old.core_filter.clone());
            // Each consumer that attaches sets the mode.
            new.shared = old.shared;
        }
        let is_kept =
            matches!(&definition, Definition::User(name, _) if access.user(name).is_some());
        summary
            .warnings
            .extend(is_kept.then(|| format!("line {line}: {identity} exists, and stays as it is")));
        if is_kept || existing == Some(&definition) {
            summary.unchanged += 1;
            continue;
        }
        if let Some(problem) = existing.and_then(|existing| conflict(existing, &definition)) {
            let detail = format!("line {line}: {identity} {problem}; nothing was imported");
            return Err(Problem::conflict("definition-conflict", detail));
        }
        summary.changes.extend(
            existing
                .into_iter()
                .flat_map(|existing| differences(existing, &definition)),
        );
        changes.push(Change {
            line,
            definition,
            is_new: existing.is_none(),
        });
        if existing.is_none() {
            summary.created.push(identity)
        } else {
            summary.updated.push(identity)
        }
    }
    Ok((changes, summary))
}

fn check_rules(wanted: &[(usize, Definition)], current: &[Definition]) -> Result<(), Problem> {
    let all = current
        .iter()
        .map(|it| (None, it))
        .chain(wanted.iter().map(|(line, it)| (Some(line), it)));
    let rules = all.filter_map(|(line, it)| {
        if let Definition::Forward(rule) = it {
            Some((line, rule))
        } else {
            None
        }
    });
    let (lines, rules): (Vec<_>, Vec<_>) = rules.unzip();
    match ForwardingRule::check_all(&rules) {
        Err((index, why)) if let Some(line) = lines[index] => Err(Problem::conflict(
            "definition-conflict",
            format!("line {line}: {why}; nothing was imported"),
        )),
        _ => Ok(()),
    }
}

/// Fails if a virtual host or an end of a binding is neither in the document nor at the broker.
fn check_references(wanted: &[(usize, Definition)], current: &[Definition]) -> Result<(), Problem> {
    let known = SortedSet::from_iter(
        current
            .iter()
            .chain(wanted.iter().map(|(_, it)| it))
            .map(Definition::identity),
    );
    let host =
        |name: &str| (!split_host(name).0.is_empty()).then(|| format!("vhost {:?}", host_of(name)));
    let exchange = |name: &str| {
        if split_host(name).1.starts_with("amq.") {
            host(name)
        } else {
            Some(format!("exchange {name:?}"))
        }
    };
    for (line, definition) in wanted {
        let needed = match definition {
            Definition::Queue(name, _) => [host(name), None],
            Definition::Exchange(it) => [host(&it.name), None],
            Definition::Binding(it) if it.to_exchange => {
                [exchange(&it.source), exchange(&it.destination)]
            }
            Definition::Binding(it) => [
                exchange(&it.source),
                Some(format!("queue {:?}", it.destination)),
            ],
            _ => continue,
        };
        if let Some(missing) = needed.into_iter().flatten().find(|it| !known.contains(it)) {
            return Err(Problem::conflict(
                "definition-conflict",
                format!("line {line}: there is no {missing}; nothing was imported"),
            ));
        }
    }
    Ok(())
}

fn conflict(existing: &Definition, wanted: &Definition) -> Option<&'static str> {
    match (existing, wanted) {
        (Definition::Subscription(old, _), Definition::Subscription(new, _))
            if (&old.topic, &old.selector, old.no_local)
                != (&new.topic, &new.selector, new.no_local) =>
        {
            Some("exists with another topic or filter; delete it first")
        }
        (Definition::Queue(_, old), Definition::Queue(_, new))
            if old.declaration != new.declaration =>
        {
            Some("exists with another declaration; delete it first")
        }
        (_, Definition::Exchange(_)) => Some("exists with other properties; delete it first"),
        (_, Definition::Bridge(bridge)) if bridge.user.is_some() && bridge.password.is_none() => {
            Some("has a user, so changing it needs the password too")
        }
        _ => None,
    }
}

/// Bridges and rules follow the queues, because they would create those with default settings. A bridge would also empty
/// those that are to be paused. Users come last, because the first one ends the rights of an anonymous caller.
pub(super) async fn apply(
    app: &App,
    caller: Caller,
    changes: Vec<Change>,
    progress: &Progress,
) -> Result<(), Problem> {
    let (mut phases, mut users) = (<[Vec<Change>; 3]>::default(), Vec::new());
    for change in changes {
        match change.definition {
            Definition::User(name, user) => users.push((name, *user)),
            Definition::Vhost(_) => phases[0].push(change),
            Definition::Bridge(_) | Definition::Forward(_) | Definition::Binding(_) => {
                phases[2].push(change)
            }
            _ => phases[1].push(change),
        }
    }
    for changes in phases {
        let run = |change: Change| async move {
            if !progress.may_continue() {
                return Ok::<_, Problem>(());
            }
            let line = change.line;
            change.apply(app).await.map_err(|problem| {
                let advice =
                    "other definitions may have been imported, and importing again is safe";
                Problem {
                    detail: format!("line {line}: {}; {advice}", problem.detail),
                    ..problem
                }
            })?;
            progress.update(|operation| {
                operation.scanned += 1;
                operation.messages += 1;
            });
            Ok(())
        };
        stream::iter(changes)
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT, run)
            .await?;
    }
    if users.is_empty() || !progress.may_continue() {
        return Ok(());
    }
    let add = |all: &mut Users, (name, user): (String, User)| {
        all.add(&name, user.id).map(|new| *new = user)
    };
    crate::users::edit(caller, move |all| {
        users.into_iter().try_for_each(|user| add(all, user))
    })
    .await
}

impl Change {
    pub(super) fn adds_user(&self) -> bool {
        matches!(self.definition, Definition::User(..))
    }

    async fn apply(self, app: &App) -> Result<(), Problem> {
        match self.definition {
            Definition::User(..) => unreachable!("users are added together"),
            Definition::Vhost(host) => forwards::ask(app, RoutingCommand::HostPut(host))
                .await
                .map(drop),
            Definition::Exchange(exchange) => {
                forwards::ask(app, RoutingCommand::ExchangePut(exchange))
                    .await
                    .map(drop)
            }
            Definition::Binding(binding) => forwards::ask(app, RoutingCommand::Bind(binding))
                .await
                .map(drop),
            Definition::Queue(name, state)
                if self.is_new
                    && let Some(declaration) = state.declaration.clone() =>
            {
                forwards::ask(app, RoutingCommand::QueueDeclare(name.clone(), declaration)).await?;
                if state.paused || state.own.iter().next().is_some() {
                    update(app, name, state).await
                } else {
                    Ok(())
                }
            }
            Definition::Queue(name, state) if self.is_new => {
                ask(
                    app,
                    Command::Settings(SettingsCommand::Declare {
                        name: address("queue", &name),
                        own: state.own,
                    }),
                )
                .await?;
                if state.paused {
                    pause(app, name, true).await
                } else {
                    Ok(())
                }
            }
            Definition::Queue(name, state) => update(app, name, state).await,
            Definition::Topic(name) => ask(
                app,
                Command::Topics(TopicCommand::Put(address("topic", &name))),
            )
            .await
            .map(drop),
            Definition::Subscription(mut subscription, state) => {
                subscription.topic = address("topic", &subscription.topic);
                match ask(
                    app,
                    Command::Topics(TopicCommand::SubscriptionPut(subscription)),
                )
                .await?
                {
                    _ if self.is_new && state == QueueState::default() => Ok(()),
                    Reply::Topics(TopicReply::Subscription(report, _)) => {
                        update(app, report.queue, state).await
                    }
                    _ => Err(Problem::unexpected_reply()),
                }
            }
            Definition::Forward(rule) => forwards::ask(app, RoutingCommand::RulePut(rule))
                .await
                .map(drop),
            Definition::Bridge(bridge) => {
                ask(app, Command::Network(NetworkCommand::BridgePut(bridge)))
                    .await
                    .map(drop)
            }
        }
    }
}

async fn update(app: &App, name: String, state: QueueState) -> Result<(), Problem> {
    let mut set = state.implied(&name);
    state.own.iter().for_each(|(setting, value)| {
        set.set(setting.name, value)
            .expect("a patch holds valid values")
    });
    let unset = PolicySetting::ALL
        .iter()
        .map(|setting| setting.name.into())
        .collect();
    ask(
        app,
        Command::Settings(SettingsCommand::Update {
            name: name.clone(),
            set,
            unset,
        }),
    )
    .await?;
    pause(app, name, state.paused).await
}

async fn pause(app: &App, queue: String, paused: bool) -> Result<(), Problem> {
    ask(
        app,
        Command::Messages {
            queue,
            command: MessageCommand::Pause(paused),
        },
    )
    .await
    .map(drop)
}
