//! Keeps the *routes* of a queue that another node has deleted: its declaration, its bindings, and
//! the auto-delete exchanges that were deleted with them.
//!
//! If this node still uses the queue, it defines the queue again, and needs the routes for that.
//! They are stored in the same batch as their tombstones, so a crash loses none. They are dropped
//! when the queue is deleted here too.

use crate::{
    Catalog, Change, DeclaredQueue, Exchange, ExchangeBinding, Kind, is_tombstone, set_meta,
};
use bytes::Bytes;
use packhorse_lane::wire::{Definition, Wire};
use packhorse_model::{BrokerId, FullName, Host, SortedMap, SortedSet};
use packhorse_store::{Batch, Meta, MetaKind};

/// Routes, by the name of the destination that they lead to.
pub(super) type KeptRoutes = SortedMap<String, Vec<Route>>;

/// The last value of a declaration, a binding or an exchange.
#[derive(Clone, Debug)]
pub(super) struct Route {
    kind: Kind,
    name: String,
    value: Bytes,
}

impl Route {
    fn stored_key(&self, queue: &str) -> Vec<u8> {
        (queue, (self.kind as u8, self.name.as_str())).encode()
    }

    fn binding(&self) -> Option<ExchangeBinding> {
        if self.kind == Kind::Binding {
            ExchangeBinding::decode(&self.value).ok()
        } else {
            None
        }
    }

    fn is_exclusive_queue(&self) -> bool {
        self.kind == Kind::DeclaredQueue
            && DeclaredQueue::decode(&self.value).is_ok_and(|queue| queue.owner.is_some())
    }
}

/// The routes that one page has deleted.
#[derive(Default)]
struct Deleted {
    /// Declarations and bindings, by their queue.
    of_queues: KeptRoutes,
    /// Auto-delete exchanges, by name.
    exchanges: SortedMap<String, Route>,
    /// Bindings between exchanges, by their destination.
    to_exchanges: KeptRoutes,
}

impl Deleted {
    fn insert(&mut self, route: Route) {
        if let Some(binding) = route.binding() {
            let table = if binding.to_exchange {
                &mut self.to_exchanges
            } else {
                &mut self.of_queues
            };
            table.entry(binding.destination).or_default().push(route);
        } else if route.kind == Kind::DeclaredQueue {
            self.of_queues
                .entry(route.name.clone())
                .or_default()
                .push(route);
        } else if route.kind == Kind::Exchange
            && Exchange::decode(&route.value).is_ok_and(|exchange| exchange.auto_delete)
        {
            self.exchanges.insert(route.name.clone(), route);
        }
    }

    /// Returns the given routes and those that were deleted as a consequence. Deleting a binding
    /// can delete its source, an auto-delete exchange, and with it the bindings to that exchange.
    fn with_sources(&self, mut pending: Vec<Route>) -> Vec<Route> {
        let mut all = Vec::new();
        let mut visited = SortedSet::new();
        while let Some(route) = pending.pop() {
            if let Some(binding) = route.binding()
                && let Some(exchange) = self.exchanges.get(&binding.source)
                && visited.insert(&exchange.name)
            {
                all.push(exchange.clone());
                if let Some(bindings) = self.to_exchanges.get(&exchange.name) {
                    pending.extend(bindings.iter().cloned());
                }
            }
            all.push(route);
        }
        all
    }
}

impl Catalog {
    /// Merges the records of another node. If they delete a queue, saves the routes that are
    /// deleted with it, in case this node still uses the queue.
    pub fn merge_page(
        &mut self,
        batch: &mut Batch,
        wall_ms: u64,
        from: BrokerId,
        page: Vec<Definition>,
    ) {
        let mut deleted = Deleted::default();
        let mut deleted_queues = SortedSet::new();
        for new in page {
            if new.kind == Kind::Queue as u8 && is_tombstone(&new) {
                deleted_queues.insert(new.name.clone());
            }

            let previous = self.route_deleted_by(&new);
            self.merge(batch, wall_ms, new, Some(from));
            if let Some(route) = previous
                && self.value(route.kind, &route.name).is_none()
            {
                deleted.insert(route);
            }
        }

        for (queue, routes) in std::mem::take(&mut deleted.of_queues) {
            // An exclusive queue never gets its routes back. Its owner is gone, and no other client
            // may receive the messages that were meant for that owner.
            if routes.iter().any(Route::is_exclusive_queue) {
                continue;
            }

            if self.get(Kind::Queue, &queue).is_some_and(is_tombstone) {
                self.keep_routes(batch, &queue, deleted.with_sources(routes));
            } else if deleted_queues.contains(&queue) {
                // The queue's tombstone has lost against a later change, so the queue stays and
                // needs its routes back at once.
                self.define_routes(batch, wall_ms, deleted.with_sources(routes));
            }
        }
    }

    /// If `new` is the tombstone of an existing route, returns that route.
    fn route_deleted_by(&self, new: &Definition) -> Option<Route> {
        let kind = Kind::from_number(new.kind)?;
        if !kind.is_routing() || !is_tombstone(new) {
            return None;
        }

        Some(Route {
            kind,
            name: new.name.clone(),
            value: self.value(kind, &new.name)?.clone(),
        })
    }

    fn keep_routes(&mut self, batch: &mut Batch, queue: &str, routes: Vec<Route>) {
        for route in &routes {
            set_meta(
                batch,
                MetaKind::KeptRoute,
                route.stored_key(queue),
                Some(route.value.to_vec()),
            );
        }
        self.kept_routes
            .entry(queue.into())
            .or_default()
            .extend(routes);

        // Have the queue's service look at it again. If the queue is already gone here, the service
        // drops the routes.
        self.reapply(Kind::Queue, queue);
    }

    /// Takes in a stored route of a queue that another node has deleted.
    pub fn recover_kept_route(&mut self, meta: &Meta) {
        if let Ok((queue, (kind, name))) = <(String, (u8, String))>::decode(&meta.key)
            && let Some(kind) = Kind::from_number(kind)
        {
            let value = meta.value.clone().unwrap_or_default();
            self.kept_routes
                .entry(queue)
                .or_default()
                .push(Route { kind, name, value });
        }
    }

    /// Defines the routes of a queue again, because it stays in the cluster.
    pub fn restore_routes(&mut self, batch: &mut Batch, wall_ms: u64, queue: &str) {
        let routes = self.kept_routes.get(queue).cloned().unwrap_or_default();
        let is_host_deleted = self
            .get(Kind::VirtualHost, &Host::of(queue).name())
            .is_some_and(is_tombstone);
        if !is_host_deleted {
            self.define_routes(batch, wall_ms, routes);
        }
        self.drop_routes(batch, queue);
    }

    /// Forgets the routes of a queue that is gone, or that another node has defined again.
    pub fn drop_routes(&mut self, batch: &mut Batch, queue: &str) {
        for route in self.kept_routes.remove(queue).unwrap_or_default() {
            set_meta(batch, MetaKind::KeptRoute, route.stored_key(queue), None);
        }
    }

    /// Writes routes to the catalog again. Skips a route that has been defined anew meanwhile, and
    /// a binding whose source exchange stays deleted.
    fn define_routes(&mut self, batch: &mut Batch, wall_ms: u64, routes: Vec<Route>) {
        // Exchanges come first, so that their bindings find them.
        let (exchanges, others): (Vec<_>, Vec<_>) = routes
            .into_iter()
            .partition(|route| route.kind == Kind::Exchange);

        for route in exchanges.into_iter().chain(others) {
            let has_source = route
                .binding()
                .is_none_or(|binding| self.has_exchange(&binding.source));
            if has_source && self.value(route.kind, &route.name).is_none() {
                let record = self.draft(
                    wall_ms,
                    route.kind,
                    &route.name,
                    Some(route.value),
                    Change::Explicit,
                );
                self.merge(batch, wall_ms, record, None);
                self.reapply(route.kind, &route.name);
            }
        }
    }

    fn has_exchange(&self, name: &str) -> bool {
        let is_predefined = FullName::parse(name).local().starts_with("amq.");
        is_predefined || self.value(Kind::Exchange, name).is_some()
    }
}
