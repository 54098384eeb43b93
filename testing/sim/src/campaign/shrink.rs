//! Shrinks the fault list of a failing seed by removing chunks for as long as the seed still fails (Zeller's delta
//! debugging, complements only).

/// Returns the smallest subset of `faults` found for which `fails` returns true. Calls `fails` at most `tries` times.
pub(crate) fn shrink(
    faults: Vec<u32>,
    mut tries: u32,
    mut fails: impl FnMut(&[u32]) -> bool,
) -> Vec<u32> {
    let mut kept = faults;
    let mut parts = 2;
    while !kept.is_empty() && tries > 0 {
        let size = kept.len().div_ceil(parts);
        let mut smaller = None;
        for from in (0..kept.len()).step_by(size) {
            if tries == 0 {
                break;
            }
            tries -= 1;
            let to = (from + size).min(kept.len());
            let without: Vec<u32> = kept[..from].iter().chain(&kept[to..]).copied().collect();
            if fails(&without) {
                smaller = Some(without);
                break;
            }
        }

        match smaller {
            Some(without) => {
                kept = without;
                parts = (parts - 1).max(2);
            }
            None if size == 1 => break,
            None => parts = (parts * 2).min(kept.len()),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinking_keeps_only_the_faults_that_cause_the_failure() {
        let all: Vec<u32> = (0..47).collect();
        let mut asked = 0;
        let few = shrink(all.clone(), 1_000, |faults| {
            asked += 1;
            faults.contains(&3) && faults.contains(&31)
        });
        assert_eq!(few, [3, 31]);
        assert!(asked < 60, "{asked}");
        assert_eq!(shrink(all.clone(), 1_000, |_| true), [0; 0]);
        assert_eq!(shrink(vec![9], 1_000, |_| true), [0; 0]);
        assert_eq!(shrink(all.clone(), 1_000, |faults| faults.len() == 47), all);
    }

    #[test]
    fn shrinking_stops_at_the_limit_of_tries() {
        let mut asked = 0;
        let left = shrink((0..100).collect(), 10, |faults| {
            asked += 1;
            faults.contains(&77)
        });
        assert!(asked <= 10 && left.contains(&77), "{asked} {left:?}");
    }
}
