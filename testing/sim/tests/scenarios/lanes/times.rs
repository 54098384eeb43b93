//! Expiry, delay and back-off on linked brokers. In the simulator, the expiry queue is `DLQ`.

use super::*;
use packhorse_sim::{Death, backoff_rule};

fn expired(script: &mut Script) -> [u64; 2] {
    [A, B].map(|host| {
        script
            .at(host)
            .queue(Q)
            .map_or(0, |queue| queue.counters.expired_total)
    })
}

/// Fault scenario FS-18.
#[test]
fn a_message_that_expires_while_it_moves_expires_exactly_once() {
    // The connection is cut either before B stores the message, or before A receives B's confirm.
    for (expires_at, other) in [(A, B), (B, A)] {
        run(18, &bridged(100), |script| {
            let (sender, who, _) = open_lane(script, 0);
            leave(script, who);
            script.hold(expires_at, other);
            script.set_times(2_000, 0);
            send(script, sender, 1);
            script.wait(100 * MS);
            script.partition(A, B);
            script.wait(5 * SECOND);
            assert_eq!(
                counts(script.at(A), Q),
                (0, 1),
                "a moving message does not expire"
            );

            let (_, receiver) = consumer(script.at(B), Q, 10);
            script.reconnect(A, B);
            await_counts(script.at(A), Q, (0, 0));
            script.wait(SECOND);
            assert_eq!(script.got(receiver), []);
            assert_eq!(
                expired(script),
                [A, B].map(|host| u64::from(host == expires_at))
            );

            let letter = &consume(script.at(expires_at), "DLQ", 1, 1)[0];
            assert_eq!(letter.number, 1);
            assert_eq!(letter.reason.as_deref(), Some("expired"));
        });
    }
}

#[test]
fn a_delayed_message_waits_at_its_first_broker_and_is_delayed_only_once() {
    for nodes in [bridged(100), spread_cluster(2)] {
        run(1, &nodes, |script| {
            let (sender, _, receiver) = open_lane(script, 10);
            script.set_times(4_000, 3_000);
            let start = script.now_us();
            send(script, sender, 1);
            script.wait(2 * SECOND);
            assert_eq!(script.queue(Q).unwrap().counters.scheduled, 1);
            assert_fresh(&script.receive(receiver, 1, 1), [1]);
            assert!((3_000..3_500).contains(&((script.now_us() - start) / MS)));
        });
    }
}

/// Fault scenario FS-59.
#[test]
fn a_rolled_back_message_returns_to_its_position_after_the_delay() {
    let mut setup = NodeSetup::default();
    setup.addresses.push(backoff_rule(500));
    for death in Death::ALL.map(Some).into_iter().chain([None]) {
        run(59, std::slice::from_ref(&setup), |script| {
            fill(script, Q, 5);
            let (who, receiver) = consumer(script, Q, 1);
            let control = script.control(who);
            let branch = script.branch();
            let tx = script.coordinator(control).begin(&branch);
            let first = script.receive(receiver, 0, 1);
            script.accept_in(&tx, receiver, first[0].delivery);
            script
                .coordinator(control)
                .end(&branch, packhorse_amqp10::transaction::flags::SUCCESS);

            let due = script.now_us() + 500 * MS;
            assert_eq!(script.coordinator(control).rollback(&branch), Some(0));
            leave(script, who);
            assert_fresh(&consume(script, Q, 2, 2), [1, 2]);

            script.rest();
            if let Some(death) = death {
                script.kill(death);
                crate::await_running(script);
            }

            assert_eq!(counts(script, Q), (2, 0));
            await_counts(script, Q, (3, 0));
            assert!((due..due + 100 * MS).contains(&script.now_us()));
            assert_eq!(numbers(&consume(script, Q, 3, 3)), [0, 3, 4]);
        });
    }
}

#[test]
fn a_clock_step_on_an_idle_broker_is_not_taken_for_downtime() {
    run(2, &[NodeSetup::default()], |script| {
        script.set_times(12_000, 10_000);
        let due = script.now_us() + 10 * SECOND;
        crate::filled(script, Q, 1);
        script.wait(2 * SECOND);
        script.machine().step_clock(3_600_000);
        script.wait(2 * SECOND);
        script.kill(Death::Kill);
        crate::await_running(script);
        assert_fresh(&consume(script, Q, 1, 1), [0]);
        assert!((due..due + SECOND).contains(&script.now_us()));
    });
}

#[test]
fn stored_times_do_not_depend_on_how_long_starts_take() {
    let mut setup = NodeSetup::default();
    setup.addresses.push(backoff_rule(10_000));
    for starts in [
        [(0, 3_300), (0, 200)],
        [(0, 200), (0, 3_300)],
        [(2_000, 0), (100, 0)],
        [(100, 0), (2_000, 0)],
    ] {
        run(3, std::slice::from_ref(&setup), |script| {
            let restart = |script: &mut Script, (launch_ms, recovery_ms)| {
                script.kill(Death::Kill);
                script.start_slowly(launch_ms, recovery_ms);
                crate::await_running(script);
            };
            restart(script, starts[0]);

            let due = script.now_us() + 10 * SECOND;
            fill(script, Q, 1);
            let (who, receiver) = consumer(script, Q, 1);
            let control = script.control(who);
            let branch = script.branch();
            let tx = script.coordinator(control).begin(&branch);
            let first = script.receive(receiver, 0, 1);
            script.accept_in(&tx, receiver, first[0].delivery);
            script
                .coordinator(control)
                .end(&branch, packhorse_amqp10::transaction::flags::SUCCESS);
            assert_eq!(script.coordinator(control).rollback(&branch), Some(0));

            leave(script, who);
            for (ttl_ms, delay_ms) in [(0, 10_000), (10_000, 0)] {
                script.set_times(ttl_ms, delay_ms);
                fill(script, Q, 1);
            }
            restart(script, starts[1]);

            script.wait(due - MS - script.now_us());
            assert_eq!(counts(script, Q).0, 1, "{starts:?}");
            assert_eq!(counts(script, "DLQ").0, 0, "{starts:?}");
            script.wait(150 * MS);
            assert_eq!(counts(script, Q).0, 2, "{starts:?}");
            assert_eq!(counts(script, "DLQ").0, 1, "{starts:?}");
        });
    }
}
