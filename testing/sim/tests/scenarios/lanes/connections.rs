//! Lanes whose connections are cut, delayed or stopped, and peers that are lost or have a false identity.

use super::*;
use packhorse_broker::LinkState;
use packhorse_journal::sim::SimDisk;
use packhorse_sim::Death;

/// Fault scenario FS-10.
#[test]
fn a_transfer_from_an_old_connection_is_refused() {
    run(10, &[node([on_demand(B, 8)]), node([])], |script| {
        let (sender, _, remote) = open_lane(script, 10);
        let held = script.hold(A, B);
        send(script, sender, 1);
        await_counts(script, Q, (0, 1));
        let (_, local) = consumer(script, Q, 10);
        script.wait(50 * MS);
        script.reset_sender(&held);
        assert_fresh(&accept(script, local, 1), [1]);
        script.release(held);
        script.wait(SECOND);
        assert_fresh(script.got(remote), [0]);
        assert_eq!(traffic(script.at(B)).received_total, 1);
    });
}

/// Leaves messages 1 to 50 moving to B, which has not received them, and 51 to 60 ready at A.
fn strand_fifty(script: &mut Script) -> Receiver {
    let (sender, _, receiver) = open_lane(script, 50);
    script.hold(A, B);
    send(script, sender, 60);
    await_counts(script, Q, (10, 50));
    script.partition(A, B);
    receiver
}

/// Fault scenario FS-11.
#[test]
fn messages_moving_to_a_lost_node_go_to_no_other() {
    run(11, &spread_cluster(3), |script| {
        let at_b = strand_fifty(script);
        script.partition(B, C);
        let (who, at_c) = consumer(script.at(C), Q, 100);
        accept(script, at_c, 10);
        script.partition(A, C);
        script.reconnect(A, C);
        script.wait(10 * SECOND);
        assert_fresh(script.got(at_c), 51..61);
        assert_eq!(counts(script.at(A), Q), (0, 50));

        leave(script, who);
        script.rest();
        script.reconnect(A, B);
        assert_fresh(&accept(script, at_b, 51), 0..51);
    });
}

/// Fault scenario FS-12.
#[test]
fn abandoning_a_peer_returns_its_messages_in_place_and_flagged() {
    run(12, &spread_cluster(2), |script| {
        strand_fifty(script);
        script.at(B).replace_disk(SimDisk::new(12));
        script.wait(40 * SECOND);
        assert_eq!(counts(script.at(A), Q), (10, 50));

        let reply = script.network_command(NetworkCommand::AbandonPeer("n1".into()));
        assert!(
            matches!(reply, NetworkReply::Abandoned { messages: 50, .. }),
            "{reply:?}"
        );
        assert!(
            script
                .notes()
                .any(|note| note.contains("50 messages") && note.contains("sequence numbers"))
        );

        script.kill(Death::ALL[1]);
        let got = consume(script, Q, 60, 60);
        assert!(
            got.iter()
                .map(|got| (got.number, got.deliveries))
                .eq((1..61).map(|n| (n, u32::from(n <= 50))))
        );
    });
}

#[test]
fn a_copy_that_was_reclaimed_after_a_timeout_is_removed_when_the_peer_has_it() {
    let mut nodes = bridged(100);
    nodes[A].network.lanes.reclaim_after_ms = 2_000;
    run(12, &nodes, |script| {
        let (sender, ..) = open_lane(script, 0);
        script.hold(B, A);
        send(script, sender, 10);
        await_counts(script.at(B), Q, (10, 0));
        script.partition(A, B);
        await_counts(script.at(A), Q, (10, 0));
        script.rest();
        script.kill(Death::Kill);
        script.reconnect(A, B);
        await_counts(script, Q, (0, 0));
        assert_fresh(&script.at(B).drain(Q), 1..11);
    });
}

/// Fault scenario FS-21.
#[test]
fn a_copied_data_directory_is_refused() {
    run(
        21,
        &[node([bridge_to(B)]), node([]), node([bridge_to(B)])],
        |script| {
            let (sender, _, receiver) = open_lane(script, 5);
            let copy = script.machine().copy_disk();
            script.at(C).replace_disk(copy);
            fill(script, Q, 3);
            eventually(script, "the copy is refused", |script| {
                bridge(script).state == LinkState::Refused
            });
            assert_eq!(bridge(script).stall.unwrap().code, "duplicate-broker");
            send(script, sender, 5);
            assert_fresh(&accept(script, receiver, 6), 0..6);
            assert_eq!(counts(script, Q), (3, 0));
            assert_eq!(traffic(script).sent_total, 0);
            assert_eq!(bridge(script.at(A)).connects_total, 1);
        },
    );
}

/// Moves messages through `cuts`. Half are silent, so that only a timeout detects them, and half are connection resets.
fn cut_during_transfers(seed: u64, cuts: u64, persistent: bool) {
    const PER_CUT: u64 = 50;
    run(seed, &bridged(8), |script| {
        let sender = producer(script, Q);
        for cut in 0..cuts {
            let sent = traffic(script.at(A)).sent_total;
            let stored = cut * PER_CUT + script.draw(0, PER_CUT - 1);
            for _ in 0..PER_CUT {
                script.send_shaped(
                    sender,
                    Shape {
                        persistent,
                        ..Shape::default()
                    },
                )
            }

            eventually(script, "the lane reaches the next cut", |script| {
                counts(script.at(B), Q).0 >= stored && traffic(script.at(A)).sent_total > sent
            });
            let delay_us = script.draw(0, MS);
            script.wait(delay_us);

            let connects = bridge(script).connects_total;
            if cut % 2 == 0 {
                script.hold(A, B);
                script.hold(B, A);
            } else {
                script.partition(A, B);
                script.reconnect(A, B);
            }

            script.until("the bridge reconnects", |script| {
                script.wait(if cut % 2 == 0 { 250 * MS } else { MS });
                bridge(script).connects_total > connects
            });
        }

        await_counts(script, Q, (0, 0));
        let connects = bridge(script).connects_total;
        let reclaimed = traffic(script).reclaimed_total;
        println!("{connects} connections, {reclaimed} messages reclaimed and sent again");
        assert!(reclaimed >= cuts / 2, "the cuts hit transfers");
        assert_fresh(&script.at(B).drain(Q), 0..cuts * PER_CUT);
    });
}

/// Fault scenario FS-71.
#[test]
fn a_hundred_cuts_lose_and_double_no_message() {
    cut_during_transfers(71, 200, true);
    cut_during_transfers(710, 200, false);
}

/// Fault scenario FS-79.
#[test]
fn a_bridge_retries_a_peer_that_is_silent_sends_garbage_or_closes() {
    run(79, &bridged(10), |script| {
        script.partition(A, B);
        fill(script, Q, 5);
        script.reconnect(A, B);
        let answers: [(&[u8], bool); 3] = [
            (b"", false),
            (b"HTTP/1.1 400 Bad Request\r\n\r\n", false),
            (b"", true),
        ];

        for (bytes, then_close) in answers.repeat(3) {
            script.impersonate_peer(bytes, then_close);
            let report = bridge(script);
            assert!(
                report.state != LinkState::Up && report.stall.is_some(),
                "{report:?}"
            );
        }

        let recovered_us = script.now_us();
        await_counts(script.at(B), Q, (5, 0));
        assert!(script.now_us() - recovered_us <= 30 * SECOND);
        script.wait(30 * SECOND);
    });
}

/// Fault scenario FS-80.
#[test]
fn a_stopped_bridge_waits_for_confirms_and_doubles_nothing() {
    let enable = |script: &mut Script, enabled| {
        script.at(A).network_command(NetworkCommand::BridgeEnable {
            name: bridge_to(B).name,
            enabled,
        });
    };

    for (silence_us, left_moving) in [(500 * MS, 0), (15 * SECOND, 100)] {
        run(80, &bridged(100), |script| {
            let (sender, ..) = open_lane(script, 0);
            let held = script.hold(B, A);
            send(script, sender, 150);
            await_counts(script.at(B), Q, (100, 0));
            enable(script, false);
            script.wait(silence_us);
            script.release(held);
            script.wait(SECOND);
            assert_eq!(counts(script, Q), (50, left_moving));
            assert_eq!(bridge(script).state, LinkState::Disabled);

            enable(script, true);
            await_counts(script, Q, (0, 0));
            assert_fresh(&script.at(B).drain(Q), 1..151);
        });
    }
}

mod long {
    /// Fault scenario FS-71.
    #[test]
    fn a_thousand_cuts_lose_and_double_no_persistent_message() {
        super::cut_during_transfers(71, 2_000, true);
    }

    /// Fault scenario FS-71.
    #[test]
    fn a_thousand_cuts_lose_and_double_no_non_persistent_message() {
        super::cut_during_transfers(710, 2_000, false);
    }
}
