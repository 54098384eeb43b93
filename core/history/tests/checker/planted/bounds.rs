//! I11: resources stay within their configured limits.

use super::*;

fn gauge(value: u64) -> Event<'static> {
    Event::Gauge {
        kind: "memory",
        target: "broker",
        value,
        most: 1_000,
    }
}

#[test]
fn a_gauge_above_its_limit_is_a_violation() {
    assert_eq!(
        Story::of(1).at(10, 0, gauge(1_001)).violations(),
        [("I11", 1)]
    );
}

#[test]
fn a_gauge_at_its_limit_is_allowed() {
    assert_eq!(
        Story::of(1)
            .at(10, 0, gauge(0))
            .at(11, 0, gauge(1_000))
            .violations(),
        NOTHING
    );
}
