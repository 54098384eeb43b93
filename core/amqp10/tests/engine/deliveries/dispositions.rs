//! Rules of dispositions: outcomes, settlement and ranges.

use super::{plain, receiving, send, sending};
use crate::kit::*;
use packhorse_amqp10::codec::*;
use packhorse_amqp10::engine::*;

/// AMQP 1.0, section 2.7.6.
#[test]
fn a_disposition_of_role_receiver_applies_to_what_we_sent() {
    let (mut rig, link) = sending(plain(), |a| a);
    for token in 0..4 {
        send(&mut rig, link, 50 + token);
    }

    // A disposition with the role sender does not affect them, and a range of nearly all ids costs
    // only the unsettled ones.
    rig.send(disposition(
        Role::Sender,
        0,
        3,
        true,
        Some(DeliveryState::Accepted),
    ));
    assert_eq!(rig.seen(), [""; 0]);

    rig.send(disposition(
        Role::Receiver,
        0x8000_0002,
        1,
        true,
        Some(DeliveryState::Accepted),
    ));
    assert_eq!(
        rig.seen(),
        ["outcomes(of ours: 0 Accepted settled, 1 Accepted settled)"]
    );
    assert_eq!(
        (
            rig.outcomes[1].token,
            rig.outcomes[1].link,
            rig.outcomes[1].link_token
        ),
        (51, link, 100)
    );

    // A disposition for unknown or settled deliveries has no effect.
    rig.send(disposition(
        Role::Receiver,
        0,
        1,
        true,
        Some(DeliveryState::Released),
    ));
    rig.send(disposition(Role::Receiver, 17, 90, true, None));
    assert_eq!(rig.seen(), [""; 0]);
    assert_eq!(rig.conn.unsettled(rig.sessions[0], Role::Sender), 2);
}

/// AMQP 1.0, section 2.7.6.
#[test]
fn first_after_last_ends_the_session() {
    let (mut rig, _) = sending(plain(), |a| a);
    rig.send(disposition(Role::Receiver, 5, 4, true, None));
    assert_eq!(rig.out(), ["end(amqp:invalid-field)"]);
}

/// AMQP 1.0, section 3.4.
#[test]
fn received_or_no_state_changes_nothing_and_a_terminal_one_is_final() {
    let (mut rig, link) = sending(plain(), |a| a);
    send(&mut rig, link, 1);
    let tell =
        |rig: &mut Rig, settled, state| rig.send(disposition(Role::Receiver, 0, 0, settled, state));

    tell(&mut rig, false, None);
    tell(
        &mut rig,
        false,
        Some(DeliveryState::Received(Received {
            section_number: 1,
            section_offset: 0,
        })),
    );
    assert_eq!(rig.seen(), [""; 0]);

    tell(&mut rig, false, Some(DeliveryState::Released));
    tell(&mut rig, false, Some(DeliveryState::Accepted));
    assert_eq!(rig.seen(), ["outcomes(of ours: 0 Released)"]);

    tell(&mut rig, true, Some(DeliveryState::Accepted));
    assert_eq!(
        rig.seen(),
        ["outcomes(of ours: 0 Released settled repeated)"]
    );
    assert_eq!(rig.conn.unsettled(rig.sessions[0], Role::Sender), 0);
}

/// AMQP 1.0, section 3.5.3.
#[test]
fn settled_without_a_state_is_the_default_outcome_or_released() {
    let (mut rig, link) = sending(plain(), |a| a);
    send(&mut rig, link, 1);
    rig.send(disposition(Role::Receiver, 0, 0, true, None));
    assert_eq!(rig.seen(), ["outcomes(of ours: 0 Released settled)"]);

    let outcome = Outcome::Modified(Modified {
        delivery_failed: true,
        ..Modified::default()
    });
    let source = Some(Source {
        default_outcome: Some(outcome),
        ..source("q").unwrap()
    });
    let (mut rig, link) = sending(LinkReply { source, ..plain() }, |a| a);
    send(&mut rig, link, 1);
    rig.send(disposition(Role::Receiver, 0, 0, true, None));
    assert_eq!(
        rig.seen(),
        [
            "outcomes(of ours: 0 Modified { delivery_failed: true, undeliverable_here: false } settled)"
        ]
    );
}

/// AMQP 1.0, section 3.5.3.
#[test]
fn an_outcome_outside_the_sources_is_not_allowed() {
    let source = Some(Source {
        outcomes: Symbols::from_slice(&[Accepted::SYMBOL, Rejected::SYMBOL]),
        ..source("q").unwrap()
    });
    let (mut rig, link) = sending(LinkReply { source, ..plain() }, |a| a);
    rig.send(receiver("other", 1));
    rig.send(link_flow(1, 0, 5));
    rig.reply = plain();
    rig.send(receiver("free", 2));
    rig.send(link_flow(2, 0, 5));
    rig.out();
    rig.seen();

    send(&mut rig, link, 1);
    let free = rig.links[2];
    send(&mut rig, free, 2);
    rig.out();

    rig.send(disposition(
        Role::Receiver,
        0,
        0,
        true,
        Some(DeliveryState::Accepted),
    ));
    send(&mut rig, link, 3);
    rig.out();
    rig.seen();

    rig.send(disposition(
        Role::Receiver,
        1,
        2,
        true,
        Some(DeliveryState::Released),
    ));
    assert_eq!(
        rig.seen(),
        [
            "outcomes(of ours: 1 Released settled)",
            "link failed(amqp:not-allowed)"
        ]
    );
    assert_eq!(rig.out(), ["detach(0 closed amqp:not-allowed)"]);
}

/// AMQP 1.0, section 2.8.3.
#[test]
fn mode_first_settles_once_and_mode_second_waits_for_the_sender() {
    let (mut rig, link) = receiving(|a| Attach {
        rcv_settle_mode: ReceiverSettleMode::Second,
        ..a
    });
    rig.transfer(first(0, 3), "x");
    rig.conn.set_incoming_token(link, 3, 33).unwrap();
    assert_eq!(
        rig.conn
            .settle_incoming(link, 3, Some(&DeliveryState::Accepted), false),
        Ok(true)
    );
    assert_eq!(rig.out(), ["disp(received 3, accepted)"]);
    rig.seen();
    rig.send(disposition(
        Role::Sender,
        3,
        3,
        true,
        Some(DeliveryState::Accepted),
    ));
    assert_eq!(rig.seen(), ["outcomes(of theirs: 3 Accepted settled)"]);
    assert_eq!((rig.outcomes[0].token, rig.outcomes[0].link), (33, link));
    assert_eq!(
        rig.conn
            .settle_incoming(link, 3, Some(&DeliveryState::Accepted), true),
        Ok(false)
    );
    assert_eq!(rig.out(), [""; 0]);
    // Its tag is free again.
    rig.transfer(
        Transfer {
            delivery_id: Some(4),
            ..first(0, 3)
        },
        "y",
    );
    assert_eq!(rig.seen(), ["transfer(4 first last \"y\")"]);

    let (mut rig, link) = sending(plain(), |a| Attach {
        rcv_settle_mode: ReceiverSettleMode::Second,
        ..a
    });
    send(&mut rig, link, 1);
    rig.out();
    rig.send(disposition(
        Role::Receiver,
        0,
        0,
        false,
        Some(DeliveryState::Accepted),
    ));
    assert_eq!(rig.seen(), ["outcomes(of ours: 0 Accepted)"]);
    assert_eq!(rig.conn.settle_outgoing(rig.sessions[0], 0), Ok(true));
    assert_eq!(rig.conn.settle_outgoing(rig.sessions[0], 0), Ok(false));
    assert_eq!(rig.out(), ["disp(sent 0, none, settled)"]);
}

/// AMQP 1.0, section 2.7.6.
#[test]
fn adjacent_equal_states_make_one_range() {
    let (mut rig, link) = receiving(|a| a);
    for id in 0..9 {
        rig.transfer(first(0, id), "x");
    }

    let accepted = DeliveryState::Accepted;
    let error = Error {
        condition: "amqp:decode-error",
        description: Some("why"),
        info: None,
    };
    let rejected = DeliveryState::Rejected(Rejected { error: Some(error) });
    let modified = DeliveryState::Modified(Modified {
        delivery_failed: true,
        ..Modified::default()
    });

    for (id, state) in [
        (0, accepted),
        (1, accepted),
        (2, accepted),
        (3, rejected),
        (4, rejected),
        (6, modified),
        (5, accepted),
    ] {
        rig.conn
            .settle_incoming(link, id, Some(&state), true)
            .unwrap();
    }
    rig.conn
        .settle_incoming(link, 7, Some(&accepted), true)
        .unwrap();
    rig.conn
        .settle_incoming(link, 8, Some(&accepted), false)
        .unwrap();

    assert!(rig.conn.needs_flush());
    assert_eq!(
        rig.out(),
        [
            "disp(received 0-2, accepted, settled)",
            "disp(received 3-4, rejected amqp:decode-error, settled)",
            "disp(received 6, modified true false, settled)",
            "disp(received 5, accepted, settled)",
            "disp(received 7, accepted, settled)",
            "disp(received 8, accepted)",
        ]
    );
    assert!(!rig.conn.needs_flush());
}

/// AMQP 1.0, section 2.7.6.
#[test]
fn no_range_crosses_the_wrap() {
    let (mut rig, link) = receiving(|a| a);
    for id in [u32::MAX - 1, u32::MAX, 0, 1] {
        rig.transfer(first(0, id), "x");
    }
    for id in [u32::MAX - 1, u32::MAX, 0, 1] {
        rig.conn
            .settle_incoming(link, id, Some(&DeliveryState::Accepted), true)
            .unwrap();
    }
    assert_eq!(
        rig.out(),
        [
            "disp(received 4294967294-4294967295, accepted, settled)",
            "disp(received 0-1, accepted, settled)"
        ]
    );
}

/// AMQP 1.0, section 2.7.6.
#[test]
fn dispositions_for_a_suspended_link_still_apply_and_for_a_closed_one_not() {
    for closed in [false, true] {
        let (mut rig, link) = sending(plain(), |a| a);
        send(&mut rig, link, 9);
        rig.send(Detach {
            handle: 0,
            closed,
            error: None,
        });
        rig.seen();

        rig.send(disposition(
            Role::Receiver,
            0,
            0,
            true,
            Some(DeliveryState::Accepted),
        ));
        let seen = rig.seen();
        if closed {
            assert_eq!(seen, [""; 0]);
        } else {
            assert_eq!(seen, ["outcomes(of ours: 0 Accepted settled)"]);
            assert_eq!(rig.outcomes[0].token, 9);
        }
    }

    let (mut rig, link) = sending(plain(), |a| a);
    send(&mut rig, link, 9);
    rig.send(Detach {
        handle: 0,
        closed: false,
        error: None,
    });

    rig.conn.forget_deliveries(rig.sessions[0], link);
    assert_eq!(rig.conn.unsettled(rig.sessions[0], Role::Sender), 0);
}

#[test]
fn the_deliveries_of_a_closed_link_are_forgotten() {
    let (mut rig, link) = receiving(|a| a);
    rig.transfer(first(0, 0), "x");
    rig.conn.detach(link, true, None).unwrap();
    assert_eq!(rig.conn.unsettled(rig.sessions[0], Role::Receiver), 0);

    let (mut rig, link) = sending(plain(), |a| a);
    rig.conn
        .begin_delivery(link, &SendParams::default())
        .unwrap();
    rig.conn.send_chunk(link, Piece::Copy(b"x"), true).unwrap();
    assert_eq!(rig.conn.unsettled(rig.sessions[0], Role::Sender), 1);
    rig.send(Detach {
        handle: 0,
        closed: true,
        error: None,
    });
    assert_eq!(rig.conn.unsettled(rig.sessions[0], Role::Sender), 0);
}

#[test]
fn a_long_error_does_not_prevent_a_disposition() {
    let mut rig = Rig::server_with(
        config(),
        Open {
            container_id: "p",
            max_frame_size: 512,
            ..Open::default()
        },
    );
    rig.send(sender("in", 0));
    rig.out();
    rig.transfer(first(0, 0), "x");

    let long = "y".repeat(900);
    let error = Error {
        condition: "amqp:not-found",
        description: Some(&long),
        info: None,
    };
    let state = DeliveryState::Rejected(Rejected { error: Some(error) });
    rig.conn
        .settle_incoming(rig.links[0], 0, Some(&state), true)
        .unwrap();

    assert_eq!(
        rig.out(),
        ["disp(received 0, rejected amqp:not-found, settled)"]
    );
}

/// AMQP 1.0, section 4.4.
#[test]
fn transactional_states_are_reported_each_time_with_their_fields() {
    let (mut rig, link) = sending(plain(), |a| a);
    send(&mut rig, link, 1);
    let state = DeliveryState::Transactional(TransactionalState {
        txn_id: b"t",
        outcome: Some(Outcome::Accepted),
    });
    rig.send(disposition(Role::Receiver, 0, 0, false, Some(state)));
    rig.send(disposition(Role::Receiver, 0, 0, true, Some(state)));
    assert_eq!(
        rig.seen(),
        [
            "outcomes(of ours: 0 Transactional)",
            "outcomes(of ours: 0 Transactional settled)"
        ]
    );
}
