//! A bounded memory of ids, for recognizing a client that returns.

use packhorse_model::{DuplicateId, SortedMap};
use std::collections::VecDeque;

const MAX_REMEMBERED: usize = 16_384;

/// The digests of the latest ids, each with a value.
#[derive(Debug, Default)]
pub(super) struct DepartedIds<T = ()> {
    digests: SortedMap<DuplicateId, T>,
    oldest_first: VecDeque<DuplicateId>,
}

impl DepartedIds {
    pub(super) fn add(&mut self, id: &str) {
        self.set(id, ());
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.get(id).is_some()
    }
}

impl<T> DepartedIds<T> {
    pub(super) fn set(&mut self, id: &str, value: T) {
        let digest = DuplicateId::of(id.as_bytes());
        if self.digests.insert(digest, value).is_none() {
            self.oldest_first.push_back(digest);
        }

        if self.oldest_first.len() > MAX_REMEMBERED
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.digests.remove(&oldest);
        }
    }

    pub(super) fn get(&self, id: &str) -> Option<&T> {
        self.digests.get(&DuplicateId::of(id.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_id_gives_way_at_the_limit() {
        let mut ids = DepartedIds::<()>::default();
        for number in 0..=MAX_REMEMBERED {
            ids.add(&number.to_string());
        }

        assert!(!ids.contains("0"));
        assert!(ids.contains("1"));
        assert_eq!(ids.oldest_first.len(), MAX_REMEMBERED);
    }
}
