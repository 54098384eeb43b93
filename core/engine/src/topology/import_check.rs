//! Checks all of an import beforehand. One that stopped half way would leave exchanges without
//! bindings and queues without policies, which drop messages.

use super::exchange_changes::{
    MAX_EXCHANGES, check_binding_ends, check_binding_for, check_binding_size, check_not_default,
    check_not_reserved, check_same_host,
};
use super::exchanges::PREDEFINED;
use super::{Topology, check_queue_type, missing};
use crate::command::ImportPlan;
use crate::context::Context;
use crate::error::{Error, ErrorKind};
use packhorse_catalog::ExchangeKind;
use packhorse_model::{
    Address, FullName, Host, Pattern, QueueKind, QueueName, SortedMap, SortedSet, host_prefix,
};

impl Topology {
    /// Registry only: fails if a destination, exchange, binding or policy would be refused.
    pub fn check_import(&self, cx: &Context, plan: &ImportPlan) -> Result<(), Error> {
        self.check_imported_destinations(cx, plan)?;
        self.check_imported_queue_types(cx, plan)?;
        self.check_imported_subscriptions(plan)?;
        self.check_imported_exchanges(plan)?;
        self.check_imported_bindings(plan)?;
        self.check_imported_policies(cx, &plan.policies)
            .map_err(invalid)
    }

    fn check_imported_destinations(&self, cx: &Context, plan: &ImportPlan) -> Result<(), Error> {
        let mut limits = SortedMap::new();
        for (prefix, host) in self.hosts.by_prefix().iter() {
            limits.insert(prefix.clone(), host.queues);
        }
        for host in &plan.hosts {
            limits.insert(host_prefix(&host.name), host.max_queues);
        }

        let mut counts = SortedMap::new();
        let mut letter_queues: SortedSet<&str> = SortedSet::new();
        for (index, (address, targets)) in plan.destinations.iter().enumerate() {
            let name = address.name();
            let host = Host::of(name.as_str());
            if address.kind() == QueueKind::Topic {
                self.check_total_with(index + 1)?;
                continue;
            }

            if self.exchanges.is_exclusive(name.as_str()) {
                return Err(invalid(format!(
                    "queue \"{name}\" is exclusive to a connection"
                )));
            }

            let count = counts.entry(host.prefix().to_owned()).or_insert_with(|| {
                self.count_in_host(host.prefix()) + self.hosts.count_temporaries(host.prefix())
            });
            *count += 1;

            // The limits count dead-letter queues, but never refuse one.
            let is_spared = letter_queues.contains(&name.as_str())
                || self.is_needed_for_letters(&cx.config, name);
            letter_queues.extend(targets.iter().map(String::as_str));
            if is_spared {
                continue;
            }

            self.check_total_with(index + 1)?;
            if let Some(&Some(limit)) = limits.get(host.prefix())
                && *count > limit as usize
            {
                return Err(invalid(format!(
                    "queue \"{name}\" does not fit into vhost {:?}, whose max_queues is {limit}",
                    host.name()
                )));
            }
        }
        Ok(())
    }

    fn check_imported_queue_types(&self, cx: &Context, plan: &ImportPlan) -> Result<(), Error> {
        for (name, declaration) in &plan.declarations {
            if self.exchanges.queues().get(name.as_str()).is_some() {
                continue;
            }

            let prefix = Host::of(name.as_str()).prefix().to_owned();
            let mut imported_hosts = plan.hosts.iter();
            let imported_host = imported_hosts.find(|host| host_prefix(&host.name) == prefix);
            let defaults_to_quorum = match imported_host {
                Some(host) => host.defaults_to_quorum().map_err(invalid)?,
                None => self.hosts.defaults_to_quorum(&prefix),
            };

            let mut declaration = declaration.clone();
            if defaults_to_quorum {
                declaration.default_to_quorum();
            }
            let (declared, _) = declaration.stored(name).map_err(invalid)?;
            check_queue_type(cx, name.as_str(), &declared)?;
        }
        Ok(())
    }

    fn check_imported_subscriptions(&self, plan: &ImportPlan) -> Result<(), Error> {
        if plan.subscriptions.is_empty() {
            return Ok(());
        }

        // A subscription also creates its topic.
        let mut new =
            SortedSet::from_iter(plan.destinations.iter().map(|(address, _)| address.clone()));
        for topic in &plan.subscriptions {
            let name = QueueName::new(topic)?;
            if self.directory.topic(topic).is_none() && !Pattern::of_topic(&name).has_wildcards() {
                new.insert(Address::Topic(name));
            }
        }
        self.check_total_with(new.len() + plan.subscriptions.len())
    }

    fn check_total_with(&self, additions: usize) -> Result<(), Error> {
        let count = self.directory.len() + self.creating.len();
        let limit = self.max_queues;
        if count + additions <= limit as usize {
            return Ok(());
        }

        Err(invalid(format!(
            "the new queues do not fit: there are {count} and limits.max_queues is {limit}"
        )))
    }

    fn check_imported_exchanges(&self, plan: &ImportPlan) -> Result<(), Error> {
        let is_new = |name: &str| !self.hosts.by_prefix().contains_key(&host_prefix(name));
        let new_hosts = plan.hosts.iter().filter(|host| is_new(&host.name)).count();
        let mut count = self.exchanges.all().len() + new_hosts * PREDEFINED.len();

        for exchange in &plan.exchanges {
            let name = exchange.name.as_str();
            if self.exchanges.all().contains_key(name) || predefined_kind(name).is_some() {
                continue;
            }

            check_not_reserved(name)?;
            QueueName::new(name)?;
            if let Some(alternate) = &exchange.alternate {
                check_not_default(alternate)?;
                check_same_host(name, alternate)?;
                QueueName::new(alternate)?;
            }

            count += 1;
            if count > MAX_EXCHANGES {
                return Err(invalid(format!(
                    "there can be at most {MAX_EXCHANGES} exchanges"
                )));
            }
        }
        Ok(())
    }

    fn check_imported_bindings(&self, plan: &ImportPlan) -> Result<(), Error> {
        let mut new_kinds = SortedMap::new();
        for exchange in &plan.exchanges {
            new_kinds.insert(
                exchange.name.clone(),
                exchange.stored().map_err(invalid)?.kind,
            );
        }
        let kind_of = |name: &str| {
            let existing = self
                .exchanges
                .all()
                .get(name)
                .map(|exchange| &exchange.kind);
            let kind = existing.or(new_kinds.get(name)).cloned();
            kind.or_else(|| predefined_kind(name))
                .ok_or_else(|| missing("exchange", name))
        };

        let mut bytes = self.exchanges.binding_bytes();
        for definition in &plan.bindings {
            let binding = definition.stored().map_err(invalid)?;
            check_binding_ends(&binding)?;
            if binding.to_exchange {
                kind_of(&binding.destination)?;
            }

            check_binding_for(&kind_of(&binding.source)?, &binding)?;
            check_binding_size(&binding, bytes)?;
            bytes += binding.weight();
        }
        Ok(())
    }
}

/// Returns the kind of an exchange that every virtual host has, also one that is yet to be created.
fn predefined_kind(name: &str) -> Option<ExchangeKind> {
    let name = FullName::parse(name);
    let (_, kind) = PREDEFINED
        .into_iter()
        .find(|(local, _)| *local == name.local())?;
    Some(kind)
}

fn invalid(text: String) -> Error {
    Error::new(ErrorKind::Invalid, text)
}
