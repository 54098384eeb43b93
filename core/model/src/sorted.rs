//! An ordered map, an ordered set and a sort that compile to little code.
//!
//! The standard B-tree is compiled anew for each pair of key and value types, and the broker has
//! hundreds of them. These types keep the names and meanings of its methods, and store sorted
//! chunks in a `Vec`. A lookup is two binary searches. An insertion or removal also shifts part of
//! one chunk, and a split or merge shifts the list of chunks.

mod map;
mod set;
mod sort;

pub use map::{Entry, Iter, Keys, SortedMap};
pub use set::SortedSet;
pub use sort::{sort_by, sort_by_key};
