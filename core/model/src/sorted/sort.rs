//! A sort that is compiled once. Each call of a standard sort compiles to tens of kilobytes.

use alloc::vec::Vec;
use core::cmp::Ordering;

/// Sorts stably. Allocates unless the items are in order already.
pub fn sort_by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let swaps = sorting_swaps(items.len(), &|a, b| compare(&items[a], &items[b]));
    for (to, from) in swaps.into_iter().enumerate() {
        items.swap(to, from);
    }
}

/// Like [`sort_by`], comparing the keys that `key` returns.
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    sort_by(items, |a, b| key(a).cmp(&key(b)));
}

/// Returns the swaps that sort `len` items: in ascending order, swap each position `i` with
/// `swaps[i]`. Returns no swaps if the items are sorted already.
#[inline(never)]
fn sorting_swaps(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    if (1..len).all(|at| compare(at - 1, at).is_le()) {
        return Vec::new();
    }

    // First find the original index of the item that belongs at each position.
    let mut swaps = Vec::from_iter(0..len);
    swaps.sort_by(|a, b| compare(*a, *b));
    for to in 0..len {
        // Follow an item that earlier swaps have moved.
        while swaps[to] < to {
            swaps[to] = swaps[swaps[to]];
        }
    }
    swaps
}
