//! Recognizes a client that reconnects by itself, from the id that its library has generated.
//!
//! No other process has such an id, so its return proves that the client has not crashed.

use super::tenure::is_generated;
use packhorse_model::{DuplicateId, SortedSet};
use std::collections::VecDeque;

const MAX_REMEMBERED: usize = 16_384;
const RUST_CLIENT_PREFIX: &str = "packhorse-client-";

/// The digests of the latest generated ids whose connections have ended.
#[derive(Debug, Default)]
pub(super) struct DepartedIds {
    digests: SortedSet<DuplicateId>,
    oldest_first: VecDeque<DuplicateId>,
}

impl DepartedIds {
    pub(super) fn add(&mut self, id: &str) {
        if !is_generated(id) && !is_of_rust_client(id) {
            return;
        }

        let digest = DuplicateId::of(id.as_bytes());
        if self.digests.insert(digest) {
            self.oldest_first.push_back(digest);
        }

        if self.oldest_first.len() > MAX_REMEMBERED
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.digests.remove(&oldest);
        }
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.digests.contains(&DuplicateId::of(id.as_bytes()))
    }
}

fn is_of_rust_client(id: &str) -> bool {
    id.strip_prefix(RUST_CLIENT_PREFIX)
        .is_some_and(|digits| digits.len() == 16 && u64::from_str_radix(digits, 16).is_ok())
}
