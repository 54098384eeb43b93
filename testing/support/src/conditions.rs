//! The speed of the links and disks of a cluster under test.

use crate::link::Link;
use crate::slow_flush::SlowFlush;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

const RATES: [u32; 2] = [20, 100];
const DELAY: Duration = Duration::from_millis(30);
const FLUSHES_MS: [u64; 5] = [1_000, 400, 100, 20, 5];

/// Slow links and disks. As text, they are `MBIT_PER_S,DELAY_MS,FLUSH_MS`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    /// The rate that all connections between the nodes share.
    pub megabits_per_second: u32,
    /// The delay between nodes, in each direction.
    pub delay: Duration,
    /// What is added to each flush.
    pub flush: Duration,
}

impl Conditions {
    /// Returns one of ten combinations. Any ten consecutive seeds give all of them.
    pub fn of_seed(seed: u64) -> Conditions {
        Conditions {
            megabits_per_second: RATES[(seed % RATES.len() as u64) as usize],
            delay: DELAY,
            flush: Duration::from_millis(FLUSHES_MS[(seed % FLUSHES_MS.len() as u64) as usize]),
        }
    }

    /// Slows a link and a disk down.
    pub fn impose(self, link: &Link, disk: &SlowFlush) {
        link.set_rate(self.megabits_per_second);
        link.set_delay(self.delay);
        disk.set_delay(self.flush);
    }
}

impl FromStr for Conditions {
    type Err = String;

    fn from_str(text: &str) -> Result<Conditions, String> {
        let numbers: Result<Vec<u32>, _> = text.split(',').map(str::parse).collect();
        let Ok(&[megabits_per_second @ (1..), delay_ms, flush_ms]) = numbers.as_deref() else {
            return Err(format!(
                "conditions must be MBIT_PER_S,DELAY_MS,FLUSH_MS, such as 20,30,400, got '{text}'"
            ));
        };

        Ok(Conditions {
            megabits_per_second,
            delay: Duration::from_millis(delay_ms.into()),
            flush: Duration::from_millis(flush_ms.into()),
        })
    }
}

impl fmt::Display for Conditions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} Mbit/s, a delay of {:?}, flushes of {:?}",
            self.megabits_per_second, self.delay, self.flush
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ten_consecutive_seeds_give_ten_combinations() {
        let all = BTreeSet::from_iter((7..17).map(|seed| Conditions::of_seed(seed).to_string()));
        assert_eq!(all.len(), 10);
    }

    #[test]
    fn the_text_has_three_numbers_and_a_rate_above_zero() {
        assert_eq!("20,30,1000".parse(), Ok(Conditions::of_seed(0)));
        for text in ["", "20,30", "20,30,5,5", "0,30,5", "20,30,1s"] {
            assert!(text.parse::<Conditions>().is_err(), "{text}");
        }
    }
}
