//! Compares each index with a naive matcher, during seeded sequences of insertions and removals.

use crate::{Bindings, KeySearch, Keys, Names, subscribes_to};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use fastrand::Rng;
use packhorse_model::{Pattern, QueueName, Seed, host_prefix};

const SEEDS: u64 = 30;
const STEPS: usize = 200;

fn pick<'a>(rng: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[rng.usize(..choices.len())]
}

fn random_key(rng: &mut Rng) -> String {
    const SEGMENTS: &[&str] = &["a", "a", "a-b", "", "*", "#", "#", ">", "vhost:a"];
    let segments = (0..rng.usize(1..6)).map(|_| pick(rng, SEGMENTS));
    Vec::from_iter(segments).join(".")
}

/// Returns a name in one of three virtual hosts, or now and then that of a temporary topic.
fn random_name(rng: &mut Rng) -> QueueName {
    let text = host_prefix(pick(rng, &["/", "/", "a", "#"])) + &random_key(rng);
    if text.is_empty() || rng.u8(..20) == 0 {
        return QueueName::new(&alloc::format!("$temp.topic.{0:032x}.{0:032x}", 1)).unwrap();
    }
    QueueName::new(&text).unwrap()
}

/// Removes an entry in about a third of the calls.
fn take_sometimes<T: Clone + Ord>(rng: &mut Rng, model: &mut BTreeSet<T>) -> Option<T> {
    let entry = model.iter().nth(rng.usize(..=3 * model.len()))?.clone();
    model.take(&entry)
}

fn sorted(values: impl IntoIterator<Item = u8>) -> Vec<u8> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values
}

pub(crate) fn words_of(key: &str) -> Vec<&str> {
    if key.is_empty() {
        Vec::new()
    } else {
        key.split('.').collect()
    }
}

/// The definition of a match for binding keys.
pub(crate) fn matches(pattern: &[&str], key: &[&str]) -> bool {
    match (pattern, key) {
        (["#", rest @ ..], _) => (0..=key.len()).any(|taken| matches(rest, &key[taken..])),
        ([first, rest @ ..], [word, words @ ..]) => {
            (*first == "*" || first == word) && matches(rest, words)
        }
        _ => pattern.is_empty() && key.is_empty(),
    }
}

#[test]
fn bindings_agree_with_a_scan() {
    for seed in 0..SEEDS {
        let rng = &mut Rng::with_seed(seed);
        let mut bindings = Bindings::default();
        let mut model = BTreeSet::new();

        for _ in 0..STEPS {
            let pattern = Pattern::of_topic(&random_name(rng));
            let value = rng.u8(..);
            bindings.insert(&pattern, value);
            model.insert((pattern, value));
            if let Some((pattern, value)) = take_sometimes(rng, &mut model) {
                bindings.remove(&pattern, value);
            }

            let name = random_name(rng);
            let scan = model
                .iter()
                .filter(|(pattern, _)| subscribes_to(pattern, &name));
            let expected = sorted(scan.map(|(_, value)| *value));
            assert_eq!(bindings.matching(&name), expected, "seed {seed}: {name}");
            assert!(
                bindings.iter_matching(&name).eq(&expected),
                "seed {seed}: {name}"
            );
        }
    }
}

#[test]
fn names_agree_with_a_scan() {
    for seed in 0..SEEDS {
        let rng = &mut Rng::with_seed(seed);
        let mut names = Names::default();
        let mut model = BTreeSet::new();

        for _ in 0..STEPS {
            let name = random_name(rng);
            let value = rng.u8(..);
            names.insert(&name, value);
            model.insert((name, value));
            if let Some((name, value)) = take_sometimes(rng, &mut model) {
                assert!(names.remove(&name, value));
            }

            let pattern = Pattern::of_topic(&random_name(rng));
            let scan = model
                .iter()
                .filter(|(name, _)| subscribes_to(&pattern, name));
            let expected = sorted(scan.clone().map(|(_, value)| *value));
            assert_eq!(names.matching(&pattern), expected, "seed {seed}: {pattern}");

            let expected = BTreeSet::from_iter(scan.map(|(name, _)| name));
            assert!(
                names.names_matching(&pattern).eq(expected),
                "seed {seed}: {pattern}"
            );
        }
        assert!(names.values().eq(model.iter().map(|(_, value)| *value)));
    }
}

#[test]
fn keys_agree_with_a_scan() {
    const EXCHANGES: &[&str] = &["a", "a.a", "*", "#"];

    for seed in 0..SEEDS {
        let rng = &mut Rng::with_seed(seed);
        let mut keys = Keys::new(Seed::fixed(seed));
        let mut search = KeySearch::default();
        let mut model = BTreeSet::new();

        for _ in 0..STEPS {
            let exchange = pick(rng, EXCHANGES);
            let pattern = random_key(rng);
            let value = rng.u8(..);
            keys.insert(exchange, &pattern, value);
            model.insert((exchange, pattern, value));
            if let Some((exchange, pattern, value)) = take_sometimes(rng, &mut model) {
                keys.remove(exchange, &pattern, &value);
            }

            let key = random_key(rng);
            let mut found = Vec::new();
            keys.matching(exchange, &key, &mut search, |value| found.push(*value));

            let scan = model.iter().filter(|(source, pattern, _)| {
                *source == exchange && matches(&words_of(pattern), &words_of(&key))
            });
            let expected = sorted(scan.map(|(_, _, value)| *value));
            assert_eq!(sorted(found), expected, "seed {seed}: {key}");
        }
    }
}
