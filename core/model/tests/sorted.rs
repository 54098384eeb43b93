//! The sorted collections and the shared sort give the same results as the standard library.

use fastrand::Rng;
use packhorse_model::{SortedMap, SortedSet, sort_by_key};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

const KEYS: u32 = 600;

fn range(rng: &mut Rng) -> (Bound<u32>, Bound<u32>) {
    let start = rng.u32(..KEYS);
    let end = start + rng.u32(1..80);
    let mut bound =
        |key| [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][rng.usize(..9) / 4];
    (bound(start), bound(end))
}

/// The size of the values decides how many entries a chunk holds.
fn compare_maps<const N: usize>(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let mut map = SortedMap::new();
    let mut tree = BTreeMap::new();

    for step in 0..6000 {
        // Growth alternates with shrinking, so that chunks are both split and merged.
        let grows = step / 1000 % 2 == 0;
        let key = [rng.u32(..KEYS), step % KEYS, KEYS - step % KEYS][seed as usize % 3];
        let value = [step; N];
        let range = range(&mut rng);

        match rng.u8(..if grows { 4 } else { 9 }) {
            0 => assert_eq!(map.insert(key, value), tree.insert(key, value)),
            1 => assert_eq!(
                map.entry(key)
                    .and_modify(|value| value[0] += 1)
                    .or_insert(value),
                tree.entry(key)
                    .and_modify(|value| value[0] += 1)
                    .or_insert(value)
            ),
            2 => {
                let mut ours = map.range(range);
                let mut theirs = tree.range(range);
                for _ in 0..100 {
                    match rng.bool() {
                        true => assert_eq!(ours.next(), theirs.next()),
                        false => assert_eq!(ours.next_back(), theirs.next_back()),
                    }
                }
            }
            3 => assert!(map.iter_mut_from(key).eq(tree.range_mut(key..))),
            4 | 5 => assert_eq!(map.remove(&key), tree.remove(&key)),
            6 => assert_eq!(
                map.pop_first_if(|first, _| *first < key),
                tree.first_entry()
                    .filter(|first| *first.key() < key)
                    .map(|first| first.remove_entry())
            ),
            7 => {
                let divisor = rng.u32(1..4);
                let most = rng.usize(..40);
                // The change of the value shows an entry that is skipped or visited twice.
                let matches = |key: &u32, value: &mut [u32; N]| {
                    value[0] += 1;
                    key.is_multiple_of(divisor)
                };
                assert!(
                    map.extract_if(range, matches)
                        .take(most)
                        .eq(tree.extract_if(range, matches).take(most))
                );
            }
            _ => {
                map.retain(|other, _| other % 50 != key % 50);
                tree.retain(|other, _| other % 50 != key % 50);
            }
        }

        assert_eq!(
            (map.len(), map.get(&key)),
            (tree.len(), tree.get(&key)),
            "seed {seed}"
        );
        assert_eq!(
            (map.first_key_value(), map.last_key_value()),
            (tree.first_key_value(), tree.last_key_value())
        );
        assert!(map.iter().eq(&tree), "seed {seed}, step {step}");
    }

    assert!(map == tree.clone().into_iter().collect() && map.into_iter().eq(tree));
}

#[test]
#[ignore = "needs an optimized build"]
fn a_map_behaves_like_a_b_tree() {
    for seed in 0..24 {
        compare_maps::<8>(seed);
        compare_maps::<80>(seed);
    }
}

#[test]
fn a_set_behaves_like_a_b_tree() {
    let mut rng = Rng::with_seed(1);
    for _ in 0..500 {
        let mut draw = || {
            (0..rng.usize(..60))
                .map(|_| rng.u32(..KEYS))
                .collect::<BTreeSet<_>>()
        };
        let mut tree = draw();
        let other_tree = draw();
        let mut set = SortedSet::from_iter(tree.clone());
        let other = SortedSet::from_iter(other_tree.clone());
        let item = rng.u32(..KEYS);
        let range = range(&mut rng);

        assert!(set.difference(&other).eq(tree.difference(&other_tree)));
        assert_eq!(set.is_disjoint(&other), tree.is_disjoint(&other_tree));

        assert_eq!(
            (set.insert(item), set.remove(&(item + 1))),
            (tree.insert(item), tree.remove(&(item + 1)))
        );
        assert!(set.range(range).rev().eq(tree.range(range).rev()));
        assert!(set.extract(range).eq(tree.extract_if(range, |_| true)));
        assert_eq!(set.pop_first(), tree.pop_first());
        assert!(set.into_iter().eq(tree));
    }
}

#[test]
fn the_sort_is_stable() {
    let mut rng = Rng::with_seed(1);
    for len in 0..300 {
        let mut ours: Vec<_> = (0..len).map(|index| (rng.u8(..20), index)).collect();
        let mut theirs = ours.clone();
        sort_by_key(&mut ours, |item| item.0);
        theirs.sort_by_key(|item| item.0);
        assert_eq!(ours, theirs);
    }
}
