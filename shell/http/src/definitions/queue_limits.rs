//! Checks before an import that its queues fit into their virtual hosts.

use super::Definition;
use crate::problem::Problem;
use packhorse_model::{Host, SortedMap, SortedSet};

/// Fails if the new queues exceed the limit that their host has after the import.
///
/// A new queue without a declaration does not count. It may be a dead-letter queue, which the limit
/// spares.
pub(super) fn check(wanted: &[(usize, Definition)], current: &[Definition]) -> Result<(), Problem> {
    let mut limits = SortedMap::new();
    let imported = wanted.iter().map(|(_, definition)| definition);
    for definition in current.iter().chain(imported) {
        if let Definition::Vhost(host) = definition {
            limits.insert(host.name.clone(), host.max_queues);
        }
    }

    let mut queues: SortedMap<String, SortedSet<&str>> = SortedMap::new();
    for definition in current {
        if let Definition::Queue(name, _) = definition {
            let host = Host::of(name).name().into();
            queues.entry(host).or_default().insert(name);
        }
    }

    for (line, definition) in wanted {
        let Definition::Queue(name, state) = definition else {
            continue;
        };
        if state.declaration.is_none() {
            continue;
        }

        let host: String = Host::of(name).name().into();
        let in_host = queues.entry(host.clone()).or_default();
        let is_new = in_host.insert(name);
        if is_new
            && let Some(&Some(limit)) = limits.get(&host)
            && in_host.len() > limit as usize
        {
            let detail = format!(
                "line {line}: queue {name:?} does not fit into vhost {host:?}, whose max_queues is \
                 {limit}; nothing was imported"
            );
            return Err(Problem::conflict("definition-conflict", detail));
        }
    }
    Ok(())
}
