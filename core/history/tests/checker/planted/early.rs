//! I14: nothing is delivered or expired early.

use super::*;

const VIOLATED: [(&str, u64); 1] = [("I14", 1)];

/// Message 0 is sent at 100 ms.
fn sent(ttl_ms: u64, delay_ms: u64) -> Story {
    let Event::Send {
        message,
        queue,
        size_bytes,
        crc,
        persistent,
        priority,
        tx,
        ..
    } = send(0)
    else {
        unreachable!()
    };
    let send = Event::Send {
        message,
        queue,
        size_bytes,
        crc,
        persistent,
        ttl_ms,
        delay_ms,
        priority,
        tx,
    };

    Story::of(2).at(100, 0, send).at(105, 0, sent_ok(0))
}

fn expired() -> Event<'static> {
    Event::Expired {
        message: message(0),
    }
}

#[test]
fn a_delay_must_pass_before_the_delivery() {
    assert_eq!(
        sent(0, 1_000).at(1_090, 1, recv(0, 1, 0)).violations(),
        VIOLATED
    );
    assert_eq!(
        sent(0, 1_000).at(1_099, 1, recv(0, 1, 0)).violations(),
        NOTHING,
        "within rounding"
    );
    assert_eq!(
        sent(0, 1_000).at(9_000, 1, recv(0, 1, 0)).violations(),
        NOTHING
    );
}

#[test]
fn the_time_to_live_must_pass_before_the_expiry() {
    assert_eq!(
        sent(1_000, 0).at(1_090, 1, expired()).violations(),
        VIOLATED
    );
    assert_eq!(sent(1_000, 0).at(1_100, 1, expired()).violations(), NOTHING);
    assert_eq!(
        sent(1_000, 5_000).at(1_100, 1, expired()).violations(),
        NOTHING
    );
}

#[test]
fn a_message_without_a_time_to_live_expires_only_if_the_policy_may_allow_it() {
    let under = |reasons| {
        sent(0, 0).at(
            110,
            0,
            Event::Policy {
                delivery_limit: 0,
                client_limit: 0,
                reasons,
            },
        )
    };
    assert_eq!(under("").at(500, 1, expired()).violations(), VIOLATED);
    assert_eq!(
        under("overflow expired").at(500, 1, expired()).violations(),
        NOTHING
    );
    assert_eq!(sent(0, 0).at(500, 1, expired()).violations(), NOTHING);
}

#[test]
fn only_a_clock_step_together_with_a_restart_is_an_excuse() {
    let fault = |story: Story, kind| {
        let fault = |start| Event::Fault {
            kind,
            target: "broker",
            start,
        };
        story.at(200, 0, fault(true)).at(210, 0, fault(false))
    };
    let restart = |story: Story| story.at(300, 0, kill()).at(400, 0, start());
    let early = |story: Story| story.at(700, 1, recv(0, 1, 0)).violations();
    assert_eq!(early(restart(fault(sent(0, 1_000), "clock-hour"))), NOTHING);
    assert_eq!(early(restart(fault(sent(0, 1_000), "pause"))), VIOLATED);
    assert_eq!(early(fault(sent(0, 1_000), "clock-hour")), VIOLATED);
}
