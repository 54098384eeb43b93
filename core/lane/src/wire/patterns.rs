//! A set of queue patterns. Plain names are looked up, so that a bridge may list thousands of them.

use super::{Malformed, Wire};
use alloc::vec::Vec;
use packhorse_model::Pattern;

/// A set of queue patterns, encoded as a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patterns {
    /// The patterns without wildcards, sorted for binary search.
    names: Vec<Pattern>,
    wildcards: Vec<Pattern>,
}

impl Patterns {
    /// The most patterns with wildcards that a peer may send. Each is tried on every queue.
    pub const MAX_WILDCARDS: usize = 256;

    /// Returns the patterns without wildcards.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(Pattern::as_str)
    }

    /// Returns whether the set has exactly this name.
    pub fn has_name(&self, queue: &str) -> bool {
        self.names
            .binary_search_by_key(&queue, Pattern::as_str)
            .is_ok()
    }

    /// Returns whether any pattern matches.
    pub fn matches(&self, queue: &str) -> bool {
        self.has_name(queue) || self.wildcards.iter().any(|pattern| pattern.matches(queue))
    }
}

impl FromIterator<Pattern> for Patterns {
    fn from_iter<I: IntoIterator<Item = Pattern>>(patterns: I) -> Patterns {
        let (wildcards, mut names): (Vec<_>, _) = patterns
            .into_iter()
            .partition(|pattern| pattern.as_str().contains(['*', '#']));
        names.sort_unstable();
        Patterns { names, wildcards }
    }
}

impl Wire<'_> for Patterns {
    fn put(&self, out: &mut Vec<u8>) {
        [&self.names[..], &self.wildcards].concat().put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Patterns, Malformed> {
        let patterns = Patterns::from_iter(Vec::<Pattern>::get(input)?);
        if patterns.wildcards.len() > Patterns::MAX_WILDCARDS {
            return Err(Malformed("pattern list"));
        }
        Ok(patterns)
    }
}
