//! Compares definitions with those of the broker, and applies the differences.

use super::export::{address, limits_of};
use super::{CONCURRENT, Definition, QueueState, ask, earlier_imports, fields_of};
use crate::access::Caller;
use crate::api::App;
use crate::operations::Progress;
use crate::problem::Problem;
use crate::{forwards, parameters, policies};
use futures_util::{StreamExt, TryStreamExt, stream};
use packhorse_access::{Access, Role};
use packhorse_api::definitions::{Difference, Imported};
use packhorse_broker::{
    Command, ForwardingRule, MessageCommand, NetworkCommand, OMISSION_WARNING, OMITTED_ARGUMENTS,
    PolicyCommand, PolicyDefinition, Reply, RoutingCommand, SettingsCommand, TopicCommand,
    TopicReply,
};
use packhorse_model::{FullName, Host, PolicySetting, SortedMap, SortedSet};
use serde_json::Map;

/// Describes a document for which [`locks_operator_out`] holds.
pub(super) const NO_ADMINISTRATOR: &str =
    "the users make a login necessary, and none is an administrator with a password";

const INCOMPLETE: &str = "the import is incomplete, so bindings and policies may be missing; \
                          importing again is safe, and must succeed before clients use the new \
                          queues and exchanges";

/// Returns the settings of a definition that an import can change.
fn changeable_fields(definition: &Definition) -> Map<String, serde_json::Value> {
    match definition {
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
        Definition::Parameter(parameter) => fields_of(parameters::shape(parameter.clone())),
        Definition::Policy(policy) => fields_of(policies::shape((**policy).clone())),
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
    }
}

fn differences(existing: &Definition, wanted: &Definition) -> Vec<Difference> {
    let old_fields = changeable_fields(existing);
    let new_fields = changeable_fields(wanted);
    let settings: SortedSet<_> = old_fields.keys().chain(new_fields.keys()).collect();

    let mut differences = Vec::new();
    for setting in settings {
        let old = old_fields.get(setting).cloned().unwrap_or_default();
        let new = new_fields.get(setting).cloned().unwrap_or_default();
        if old != new {
            differences.push(Difference {
                definition: wanted.identity(),
                setting: setting.clone(),
                old,
                new,
            });
        }
    }
    differences
}

/// A definition to create or update, with its line in the document.
pub(super) struct Change {
    pub(super) line: usize,
    pub(super) definition: Definition,
    pub(super) is_new: bool,
}

/// Returns the changes that an import must make, and their summary. Fails if a change would lose
/// messages or a password, or if a user differs.
pub(super) fn plan(
    wanted: Vec<(usize, Definition)>,
    current: Vec<Definition>,
    access: &Access,
) -> Result<(Vec<Change>, Imported), Problem> {
    check_rules(&wanted, &current)?;
    check_references(&wanted, &current)?;

    let mut summary = Imported::default();
    if locks_operator_out(&wanted, access) {
        summary.warnings.push(format!(
            "{NO_ADMINISTRATOR}; to get one, restart the broker with auth.admin_password"
        ));
    }

    let current: SortedMap<_, _> = current
        .into_iter()
        .map(|definition| (definition.identity(), definition))
        .collect();
    let mut changes = Vec::new();

    for (line, mut definition) in wanted {
        let identity = definition.identity();
        let existing = current.get(&identity);
        if has_omitted_arguments(&definition) {
            summary
                .warnings
                .push(format!("line {line}: {identity} {OMISSION_WARNING}"));
        }

        keep_ignored_arguments(&mut definition, existing);
        if let Some(warning) = earlier_imports::keep_declaration(&mut definition, existing) {
            let warning = format!("line {line}: {identity} {warning}");
            summary.warnings.push(warning);
        }
        inherit(&mut definition, existing);

        if let Definition::User(name, defined) = &definition
            && let Some(stored) = access.user(name)
        {
            let differences = defined.differences(stored).join(", ");
            if !differences.is_empty() {
                let detail = format!(
                    "line {line}: {identity} differs from the broker's in: {differences}; nothing \
                     was imported; correct the file, or change the user with `packhorse user set`, \
                     `user password` or `permission`"
                );
                return Err(Problem::conflict("definition-conflict", detail));
            }
            summary.unchanged += 1;
            continue;
        }
        if existing == Some(&definition) {
            summary.unchanged += 1;
            continue;
        }

        if let Some(problem) = existing.and_then(|existing| conflict(existing, &definition)) {
            let detail = format!("line {line}: {identity} {problem}; nothing was imported");
            return Err(Problem::conflict("definition-conflict", detail));
        }

        if existing.is_none()
            && let Err(why) = definition.check_new_name()
        {
            let detail = format!("line {line}: {why}; nothing was imported");
            return Err(Problem::bad("invalid-definitions", detail));
        }

        match existing {
            Some(existing) => {
                summary.changes.extend(differences(existing, &definition));
                summary.updated.push(identity);
            }
            None => summary.created.push(identity),
        }

        changes.push(Change {
            line,
            definition,
            is_new: existing.is_none(),
        });
    }
    Ok((changes, summary))
}

/// Returns whether the document gives the broker its first users, but no administrator who can log
/// in.
pub(super) fn locks_operator_out(wanted: &[(usize, Definition)], access: &Access) -> bool {
    let mut has_users = false;
    for (_, definition) in wanted {
        if let Definition::User(_, defined) = definition {
            if defined.user.role == Role::Admin && defined.user.password.is_some() {
                return false;
            }
            has_users = true;
        }
    }
    has_users && access.is_open()
}

fn has_omitted_arguments(definition: &Definition) -> bool {
    let ignored = match definition {
        Definition::Exchange(exchange) => &exchange.ignored_arguments,
        Definition::Queue(_, state) if let Some(declaration) = &state.declaration => {
            &declaration.ignored_arguments
        }
        _ => return false,
    };
    ignored.contains_key(OMITTED_ARGUMENTS)
}

/// Arguments without an effect stay as they were first declared, and are no conflict.
fn keep_ignored_arguments(definition: &mut Definition, existing: Option<&Definition>) {
    match (definition, existing) {
        (Definition::Exchange(new), Some(Definition::Exchange(old))) => {
            new.ignored_arguments.clone_from(&old.ignored_arguments);
        }
        (Definition::Queue(_, new), Some(Definition::Queue(_, old))) => {
            if let Some(new) = &mut new.declaration
                && let Some(old) = &old.declaration
            {
                new.ignored_arguments.clone_from(&old.ignored_arguments);
            }
        }
        _ => {}
    }
}

/// Completes a definition with what a document need not repeat, so that it can be compared with the
/// existing one.
fn inherit(definition: &mut Definition, existing: Option<&Definition>) {
    if let Definition::Queue(name, new) = definition {
        if new.declaration.is_none()
            && let Some(Definition::Queue(_, old)) = existing
        {
            new.declaration.clone_from(&old.declaration);
        }
        new.drop_implied(name);
    }

    if let Definition::Subscription(new, _) = definition
        && let Some(Definition::Subscription(old, _)) = existing
    {
        // An operator's subscription never passes to a client.
        new.is_client_defined &= old.is_client_defined;
        if new.core_filter.is_none() {
            new.core_filter.clone_from(&old.core_filter);
        }
        // Each consumer that attaches sets whether the subscription is shared.
        new.shared = old.shared;
    }
}

/// Checks the document's forwarding rules together with those that the broker has.
fn check_rules(wanted: &[(usize, Definition)], current: &[Definition]) -> Result<(), Problem> {
    let mut rules = Vec::new();
    let mut lines = Vec::new();
    for definition in current {
        if let Definition::Forward(rule) = definition {
            rules.push(rule);
            lines.push(None);
        }
    }

    for (line, definition) in wanted {
        if let Definition::Forward(rule) = definition {
            rules.push(rule);
            lines.push(Some(line));
        }
    }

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
            .chain(wanted.iter().map(|(_, definition)| definition))
            .map(Definition::identity),
    );

    let host = |name: &str| {
        let host = Host::of(name);
        if host.is_default() {
            None
        } else {
            Some(format!("vhost {:?}", host.name()))
        }
    };
    let exchange = |name: &str| {
        if FullName::parse(name).local().starts_with("amq.") {
            host(name)
        } else {
            Some(format!("exchange {name:?}"))
        }
    };

    for (line, definition) in wanted {
        let needed = match definition {
            Definition::Queue(name, _) => [host(name), None],
            Definition::Policy(policy) => [host(&policy.id.key()), None],
            Definition::Exchange(declared) => [host(&declared.name), None],
            Definition::Binding(binding) if binding.to_exchange => {
                [exchange(&binding.source), exchange(&binding.destination)]
            }
            Definition::Binding(binding) => [
                exchange(&binding.source),
                Some(format!("queue {:?}", binding.destination)),
            ],
            _ => continue,
        };

        if let Some(missing) = needed
            .into_iter()
            .flatten()
            .find(|identity| !known.contains(identity))
        {
            let detail = format!("line {line}: there is no {missing}; nothing was imported");
            return Err(Problem::conflict("definition-conflict", detail));
        }
    }
    Ok(())
}

/// Returns why an import cannot change `existing` into `wanted`, which differs from it.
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

/// Applies the changes in phases.
///
/// Exchanges follow the new queues. If a limit refuses a queue, no new exchange is left without its
/// bindings, where it would confirm messages and drop them.
///
/// Policies follow the new queues and the bindings, so that their dead letters have a route. They
/// precede the updates of existing queues, whose new limits may rely on that route too.
///
/// Bridges and rules follow the queues, because they would create those with default settings. A
/// bridge would also empty those that are to be paused. Users come last, because the first one ends
/// the rights of an anonymous caller.
pub(super) async fn apply(
    app: &App,
    caller: Caller,
    changes: Vec<Change>,
    progress: &Progress,
) -> Result<(), Problem> {
    let mut hosts = Vec::new();
    let mut policies: SortedMap<String, Vec<PolicyDefinition>> = SortedMap::new();
    let mut destinations = Vec::new();
    let mut exchanges = Vec::new();
    let mut bindings = Vec::new();
    let mut updates = Vec::new();
    let mut routes = Vec::new();
    let mut users = Vec::new();
    for change in changes {
        match change.definition {
            Definition::User(name, defined) => users.push((name, defined.user)),
            Definition::Vhost(_) => hosts.push(change),
            Definition::Policy(policy) => {
                let of_host = policies.entry(policy.id.vhost.clone()).or_default();
                of_host.push(*policy);
            }
            Definition::Exchange(_) => exchanges.push(change),
            Definition::Binding(_) => bindings.push(change),
            Definition::Bridge(_) | Definition::Forward(_) => routes.push(change),
            _ if change.is_new => destinations.push(change),
            _ => updates.push(change),
        }
    }

    for phase in [hosts, destinations, exchanges, bindings] {
        apply_phase(app, phase, progress).await?;
    }
    for of_host in policies.into_values() {
        put_policies(app, of_host, progress).await?;
    }
    for phase in [updates, routes] {
        apply_phase(app, phase, progress).await?;
    }

    if users.is_empty() || !progress.may_continue() {
        return Ok(());
    }

    crate::users::edit(caller, move |stored| {
        for (name, user) in users {
            let added = stored.add(&name, user.id)?;
            *added = user;
        }
        Ok(())
    })
    .await
}

async fn apply_phase(app: &App, changes: Vec<Change>, progress: &Progress) -> Result<(), Problem> {
    let run = |change: Change| change.apply_and_count(app, progress);
    stream::iter(changes)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT, run)
        .await
}

/// Puts the policies of one virtual host in force together. One at a time, a limit could apply for a
/// moment to a queue that is exempt from it both before and after the import.
async fn put_policies(
    app: &App,
    of_host: Vec<PolicyDefinition>,
    progress: &Progress,
) -> Result<(), Problem> {
    if !progress.may_continue() {
        return Ok(());
    }

    let count = of_host.len() as u64;
    if let Err(problem) = policies::ask(app, None, PolicyCommand::PutAll(of_host)).await {
        let detail = format!("{}; {INCOMPLETE}", problem.detail);
        return Err(Problem { detail, ..problem });
    }

    progress.update(|operation| {
        operation.scanned += count;
        operation.messages += count;
    });
    Ok(())
}

impl Change {
    pub(super) fn adds_user(&self) -> bool {
        matches!(self.definition, Definition::User(..))
    }

    /// Applies the change unless the import is canceled. An error names the line of the document.
    async fn apply_and_count(self, app: &App, progress: &Progress) -> Result<(), Problem> {
        if !progress.may_continue() {
            return Ok(());
        }

        let line = self.line;
        if let Err(problem) = self.apply(app).await {
            let detail = format!("line {line}: {}; {INCOMPLETE}", problem.detail);
            return Err(Problem { detail, ..problem });
        }

        progress.update(|operation| {
            operation.scanned += 1;
            operation.messages += 1;
        });
        Ok(())
    }

    async fn apply(self, app: &App) -> Result<(), Problem> {
        match self.definition {
            Definition::User(..) => unreachable!("users are added together"),
            Definition::Vhost(host) => {
                forwards::ask(app, RoutingCommand::HostPut(host)).await?;
            }
            Definition::Parameter(parameter) => {
                forwards::ask(app, RoutingCommand::ParameterPut(parameter)).await?;
            }
            Definition::Policy(_) => unreachable!("policies are put together"),
            Definition::Exchange(exchange) => {
                forwards::ask(app, RoutingCommand::ExchangePut(exchange)).await?;
            }
            Definition::Binding(binding) => {
                forwards::ask(app, RoutingCommand::Bind(binding)).await?;
            }
            Definition::Queue(name, state) if self.is_new => create_queue(app, name, state).await?,
            Definition::Queue(name, state) => update(app, name, state).await?,
            Definition::Topic(name) => {
                let command = TopicCommand::Put(address("topic", &name));
                ask(app, Command::Topics(command)).await?;
            }
            Definition::Subscription(mut subscription, state) => {
                subscription.topic = address("topic", &subscription.topic);
                let command = TopicCommand::SubscriptionPut(subscription);
                let reply = ask(app, Command::Topics(command)).await?;
                if self.is_new && state == QueueState::default() {
                    return Ok(());
                }

                let Reply::Topics(TopicReply::Subscription(report, _)) = reply else {
                    return Err(Problem::unexpected_reply());
                };
                update(app, report.queue, state).await?;
            }
            Definition::Forward(rule) => {
                forwards::ask(app, RoutingCommand::RulePut(rule)).await?;
            }
            Definition::Bridge(bridge) => {
                ask(app, Command::Network(NetworkCommand::BridgePut(bridge))).await?;
            }
        }
        Ok(())
    }
}

async fn create_queue(app: &App, name: String, state: QueueState) -> Result<(), Problem> {
    if let Some(mut declaration) = state.declaration.clone() {
        // An export names no type for a classic queue, so the host's default must not apply.
        declaration
            .arguments
            .entry("queue-type".into())
            .or_insert_with(|| packhorse_broker::Argument::Text("classic".into()));
        forwards::ask(app, RoutingCommand::QueueDeclare(name.clone(), declaration)).await?;
        let has_own_settings = state.own.iter().next().is_some();
        if state.paused || has_own_settings {
            update(app, name, state).await?;
        }
        return Ok(());
    }

    let command = SettingsCommand::Declare {
        name: address("queue", &name),
        own: state.own,
    };
    ask(app, Command::Settings(command)).await?;
    if state.paused {
        pause(app, name, true).await?;
    }
    Ok(())
}

/// Replaces all settings of a queue, and pauses or resumes it.
async fn update(app: &App, name: String, state: QueueState) -> Result<(), Problem> {
    let mut set = state.implied(&name);
    for (setting, value) in state.own.iter() {
        set.set(setting.name, value)
            .expect("a patch holds valid values");
    }

    let unset = PolicySetting::ALL
        .iter()
        .map(|setting| setting.name.into())
        .collect();
    let command = Command::Settings(SettingsCommand::Update {
        name: name.clone(),
        set,
        unset,
    });
    ask(app, command).await?;
    pause(app, name, state.paused).await
}

async fn pause(app: &App, queue: String, paused: bool) -> Result<(), Problem> {
    for command in [
        MessageCommand::RecordPause(paused),
        MessageCommand::Pause(paused),
    ] {
        let queue = queue.clone();
        ask(app, Command::Messages { queue, command }).await?;
    }
    Ok(())
}
