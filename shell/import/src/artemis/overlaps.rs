//! Finds the patterns for the names that several address settings match.
//!
//! Artemis ranks patterns differently than this broker. So if `*.eu` and `bulk.#` disagree, the
//! translation needs a further table for `bulk.eu`.

use packhorse_model::Pattern;

/// Maximum number of patterns that are added.
const MAX_OVERLAPS: usize = 1_000;
/// Maximum steps for comparing all patterns, which can take exponential time.
const MAX_STEPS: usize = 5_000_000;

/// The patterns overlap in too many ways.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TooComplex;

/// Returns whether `general` matches every name that `specific` matches.
pub(super) fn covers(general: &str, specific: &str) -> bool {
    if begin_differently(general, specific) {
        return false;
    }
    general == specific || Pattern::new(general).is_ok_and(|pattern| pattern.covers(specific))
}

/// Returns whether two patterns differ before the first wildcard of either, so that no name matches
/// both. This spares most pairs of a large file the full comparison.
fn begin_differently(a: &str, b: &str) -> bool {
    let mut left = a.as_bytes();
    let mut right = b.as_bytes();
    while let ([x, after_x @ ..], [y, after_y @ ..]) = (left, right) {
        if matches!(x, b'*' | b'#') || matches!(y, b'*' | b'#') {
            return false;
        }
        if *x != *y {
            return true;
        }
        left = after_x;
        right = after_y;
    }
    false
}

pub(super) fn has_wildcards(pattern: &str) -> bool {
    pattern.contains(['*', '#'])
}

/// Returns the patterns, other than the given ones, of the names that two or more of them match.
pub(super) fn find(patterns: &[&str]) -> Result<Vec<String>, TooComplex> {
    let wild = Vec::from_iter(patterns.iter().copied().filter(|one| has_wildcards(one)));
    let mut search = Search { steps: 0 };
    let mut found: Vec<String> = Vec::new();
    let mut pending = Vec::from_iter(wild.iter().copied().map(String::from));

    while let Some(current) = pending.pop() {
        for other in &wild {
            for overlap in search.overlaps(&current, other)? {
                if patterns.contains(&overlap.as_str()) || found.contains(&overlap) {
                    continue;
                }
                if found.len() == MAX_OVERLAPS {
                    return Err(TooComplex);
                }
                pending.push(overlap.clone());
                found.push(overlap);
            }
        }
    }
    Ok(found)
}

struct Search {
    steps: usize,
}

impl Search {
    fn step(&mut self) -> Result<(), TooComplex> {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            return Err(TooComplex);
        }
        Ok(())
    }

    /// Returns patterns that together match what both `a` and `b` match. Returns none if one of the
    /// two covers the other.
    fn overlaps(&mut self, a: &str, b: &str) -> Result<Vec<String>, TooComplex> {
        if begin_differently(a, b) {
            self.step()?;
            return Ok(Vec::new());
        }

        let mut all = Vec::new();
        let [left, right] = [a, b].map(|pattern| Vec::from_iter(pattern.split('.')));
        self.intersect(&left, &right, &mut Vec::new(), &mut all)?;
        if all.is_empty() || covers(a, b) || covers(b, a) {
            return Ok(Vec::new());
        }

        let mut widest: Vec<String> = Vec::new();
        for pattern in all {
            let is_valid = Pattern::new(&pattern).is_ok();
            if is_valid && !widest.iter().any(|kept| covers(kept, &pattern)) {
                widest.retain(|kept| !covers(&pattern, kept));
                widest.push(pattern);
            }
        }
        Ok(widest)
    }

    /// Appends to `out` each way to continue `start` with segments that match both `a` and `b`.
    fn intersect<'a>(
        &mut self,
        a: &[&'a str],
        b: &[&'a str],
        start: &mut Vec<&'a str>,
        out: &mut Vec<String>,
    ) -> Result<(), TooComplex> {
        self.step()?;
        if out.len() > MAX_OVERLAPS {
            return Err(TooComplex);
        }

        let length = start.len();
        match (a, b) {
            ([], []) => out.push(start.join(".")),
            (["#", after_a @ ..], ["#", after_b @ ..]) => {
                if start.last() != Some(&"#") {
                    start.push("#");
                }
                self.intersect(after_a, b, start, out)?;
                self.intersect(a, after_b, start, out)?;
            }
            (["#", after_a @ ..], _) => {
                self.intersect(after_a, b, start, out)?;
                if let [segment, after_b @ ..] = b {
                    start.push(segment);
                    self.intersect(a, after_b, start, out)?;
                }
            }
            (_, ["#", ..]) => self.intersect(b, a, start, out)?,
            ([x, after_a @ ..], [y, after_b @ ..]) if x == y || *x == "*" || *y == "*" => {
                start.push(if *x == "*" { y } else { x });
                self.intersect(after_a, after_b, start, out)?;
            }
            _ => {}
        }
        start.truncate(length);
        Ok(())
    }
}
