//! The dialects of names and patterns, which differ only in how a text becomes a path in the trie.

use packhorse_model::{FullName, QueueName};

/// The wildcard for exactly one segment.
pub(crate) const ONE_SEGMENT: &str = "*";
/// The wildcard for any number of segments, including none.
pub(crate) const ANY_SEGMENTS: &str = "#";

#[inline]
pub(crate) fn is_wildcard(segment: &str) -> bool {
    matches!(segment, ONE_SEGMENT | ANY_SEGMENTS)
}

/// A name or a pattern.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path<'a> {
    /// The virtual host or the exchange. It is compared literally, so no wildcard leaves it.
    pub(crate) scope: &'a str,
    /// The segments, separated by dots. `None` is no segment, and `""` is one empty segment.
    dotted: Option<&'a str>,
}

impl<'a> Path<'a> {
    /// Reads the name or the pattern of a queue or topic.
    #[inline]
    pub(crate) fn of_name(name: &'a QueueName) -> Path<'a> {
        let name = FullName::parse(name.as_str());
        Path {
            scope: name.host().prefix(),
            dotted: Some(name.local()),
        }
    }

    /// Reads a routing or binding key. The empty key has no segment, so `*` does not match it.
    #[inline]
    pub(crate) fn of_key(exchange: &'a str, key: &'a str) -> Path<'a> {
        Path {
            scope: exchange,
            dotted: if key.is_empty() { None } else { Some(key) },
        }
    }

    #[inline]
    pub(crate) fn segments(self) -> impl Iterator<Item = &'a str> {
        self.dotted.into_iter().flat_map(|text| text.split('.'))
    }

    /// Returns the labels of the edges that lead from the root: the scope, then the segments.
    #[inline]
    pub(crate) fn labels(self) -> impl Iterator<Item = &'a str> {
        core::iter::once(self.scope).chain(self.segments())
    }
}

/// FNV-1a. It needs no seed, because the tables that use it are ordered and tolerate collisions.
#[inline]
pub(crate) fn hash(label: &str) -> u32 {
    label.bytes().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}
