//! Finds the queues in which dead-letter exchanges collect messages, for operators.
//!
//! Applications also use these exchanges to delay and retry messages, so not every queue that one
//! reaches collects dead letters.

use super::{Search, Topology};
use packhorse_catalog::DeclaredQueue;
use packhorse_model::{Host, SortedMap, SortedSet};

/// A dead-letter exchange, with the routing key that replaces a letter's own.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Route<'a> {
    /// The prefix of the virtual host.
    host: &'a str,
    exchange: &'a str,
    key: Option<&'a str>,
}

impl<'a> Route<'a> {
    fn of(name: &'a str, declared: &'a DeclaredQueue) -> Option<Route<'a>> {
        let (exchange, key) = declared.dead_letter_route()?;
        Some(Route {
            host: Host::of(name).prefix(),
            exchange,
            key,
        })
    }
}

fn has_ttl(declared: &DeclaredQueue) -> bool {
    declared.effective("x-message-ttl").is_some()
}

impl Topology {
    /// Returns the names of the queues that dead-letter exchanges reach, without work queues.
    pub fn letter_queues(&self) -> SortedSet<String> {
        let declared = self.exchanges.declarers().keys().map(String::as_str);
        let mut sources = SortedMap::<Route<'_>, Vec<String>>::new();
        for name in SortedSet::from_iter(declared.chain(self.queues_with_keys())).iter() {
            if let Some(declared) = self.queue_in_force(name)
                && let Some(route) = Route::of(name, declared)
            {
                sources.entry(route).or_default().push((*name).to_owned());
            }
        }
        let targets = Vec::from_iter(sources.keys().map(|route| self.letter_targets(route)));
        let reached = SortedSet::from_iter(targets.iter().flatten());

        let mut found = SortedSet::new();
        for ((route, sources), targets) in sources.iter().zip(&targets) {
            // A retry queue takes dead letters, and sends them back to work when they expire.
            let is_retry_queue = |name: &String| {
                reached.contains(&name)
                    && self.queue_in_force(name).is_some_and(has_ttl)
                    && !targets.contains(name)
            };
            if sources.iter().all(is_retry_queue) {
                continue;
            }

            for name in targets {
                // A queue with a route of its own expects a consumer to reject its messages.
                let is_work_queue = self.queue_in_force(name).is_some_and(|declared| {
                    !has_ttl(declared) && Route::of(name, declared).is_some_and(|own| own != *route)
                });
                if !is_work_queue {
                    found.insert(name.clone());
                }
            }
        }
        found
    }

    /// Returns the queues that a letter on this route may reach.
    fn letter_targets(&self, route: &Route<'_>) -> Vec<String> {
        let qualify = |name: &str| [route.host, name].concat();
        if route.exchange.is_empty() {
            return Vec::from_iter(route.key.map(qualify));
        }

        let first = qualify(route.exchange);
        let mut targets = Vec::new();
        if let Some(key) = route.key {
            self.exchanges
                .route(&first, &[key], None, &mut Search::default(), |queue| {
                    targets.push(queue.into())
                });
            return targets;
        }

        // Each letter has its own key, so any binding may match.
        let mut seen = SortedSet::new();
        let mut pending = vec![first.as_str()];
        while let Some(exchange) = pending.pop() {
            if !seen.insert(exchange) {
                continue;
            }
            for binding in self.exchanges.bindings_from(exchange) {
                if binding.to_exchange {
                    pending.push(&binding.destination);
                } else {
                    targets.push(binding.destination.clone());
                }
            }
            if let Some(defined) = self.exchanges.all().get(exchange) {
                pending.extend(self.exchanges.alternate_of(exchange, defined));
            }
        }
        targets
    }
}
