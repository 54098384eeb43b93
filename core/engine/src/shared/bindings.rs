//! The bindings of all exchanges, with their indexes.

use packhorse_catalog::ExchangeBinding;
use packhorse_model::Seed;
use packhorse_routing::{Keys, SharedSet};
use std::sync::Arc;

/// Clones share their memory.
#[derive(Clone, Debug)]
pub(crate) struct Bindings {
    by_record: SharedSet<Named>,
    /// A binding is ordered by its source first.
    by_source: SharedSet<Arc<ExchangeBinding>>,
    by_destination: SharedSet<Named>,
    keys: Keys<Arc<ExchangeBinding>>,
    /// The sum of [`ExchangeBinding::weight`].
    bytes: usize,
}

/// A binding under the name of its record or its destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Named {
    name: Arc<str>,
    binding: Arc<ExchangeBinding>,
}

impl Named {
    fn new(name: &str, binding: &Arc<ExchangeBinding>) -> Named {
        Named {
            name: name.into(),
            binding: binding.clone(),
        }
    }
}

impl Bindings {
    pub(crate) fn new(seed: Seed) -> Bindings {
        Bindings {
            by_record: SharedSet::default(),
            by_source: SharedSet::default(),
            by_destination: SharedSet::default(),
            keys: Keys::new(seed),
            bytes: 0,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn keys(&self) -> &Keys<Arc<ExchangeBinding>> {
        &self.keys
    }

    #[inline]
    pub(crate) fn with_source<'a, 'n>(
        &'a self,
        name: &'n str,
    ) -> impl Iterator<Item = &'a Arc<ExchangeBinding>> + use<'a, 'n> {
        self.by_source
            .iter_from(|binding| binding.source.as_str() < name)
            .take_while(move |binding| binding.source == name)
    }

    pub(crate) fn with_destination<'a, 'n>(
        &'a self,
        name: &'n str,
    ) -> impl Iterator<Item = &'a Arc<ExchangeBinding>> + use<'a, 'n> {
        self.by_destination
            .iter_from(|entry| &*entry.name < name)
            .take_while(move |entry| &*entry.name == name)
            .map(|entry| &entry.binding)
    }

    /// Adds the binding of a record that has none here.
    pub(crate) fn insert(&mut self, record: &str, binding: ExchangeBinding) {
        let binding = Arc::new(binding);
        self.bytes += binding.weight();

        self.by_record.insert(Named::new(record, &binding));
        self.by_destination
            .insert(Named::new(&binding.destination, &binding));
        self.keys
            .insert(&binding.source, &binding.key, binding.clone());
        self.by_source.insert(binding);
    }

    /// Removes the binding of a record, if there is one.
    pub(crate) fn remove(&mut self, record: &str) {
        let removed = self.by_record.remove_by(|entry| (*entry.name).cmp(record));
        let Some(Named { binding, .. }) = removed else {
            return;
        };
        self.bytes -= binding.weight();

        let at_destination = Named::new(&binding.destination, &binding);
        self.by_destination
            .remove_by(|entry| entry.cmp(&at_destination));
        self.keys.remove(&binding.source, &binding.key, &binding);
        self.by_source.remove_by(|other| other.cmp(&binding));
    }
}
