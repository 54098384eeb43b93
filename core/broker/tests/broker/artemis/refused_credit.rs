//! A producer that waits for no response learns from refused credit that its queue rejects
//! messages.

use super::client::{Core, Mode, Response, message};
use crate::world::{World, each};
use packhorse_broker::{OnFull, QueueLimits, QueuePatch};

fn declare_rejecting(world: &mut World, max_messages: Option<u64>, max_bytes: Option<u64>) {
    let limits = QueueLimits {
        max_messages,
        max_bytes,
        on_full: OnFull::Reject,
    };
    world.put(
        "q",
        QueuePatch {
            limits: Some(limits),
            ..QueuePatch::default()
        },
    );
}

/// Returns whether the broker refuses credit, after which the client's next send throws.
fn is_refused(world: &mut World, core: &mut Core, address: &str) -> bool {
    let before = core.producer_credit;
    core.request_credit(world, address, 500);

    let is_refused = matches!(core.response(world), Response::Other(packet) if packet.contains("Refused { bytes: 500"));
    assert_ne!(
        is_refused,
        core.producer_credit > before,
        "a request has exactly one answer"
    );
    is_refused
}

fn drain(world: &mut World) {
    let mut consumer = Core::connect_in(world, Mode::PreAcknowledge);
    consumer.consume(world, "q");
    consumer.close(world);
}

#[test]
fn credit_is_refused_while_a_queue_has_no_capacity_for_the_messages_that_it_drops() {
    each(|world| {
        declare_rejecting(world, None, Some(10_000));
        let mut core = Core::connect(world);
        assert!(!is_refused(world, &mut core, "q"));

        for number in 1..=5 {
            core.write_message(
                world,
                &message("q", number).length(3000).non_durable(),
                false,
            );
        }
        assert!(is_refused(world, &mut core, "q"));
        assert!(is_refused(world, &mut core, "q"));
        assert!(!is_refused(world, &mut core, "other"));
        let mut newcomer = Core::connect(world);
        assert!(is_refused(world, &mut newcomer, "q"));

        // The queue forgets the dropped message once that would fit.
        drain(world);
        core.send(world, &message("q", 6).length(8000)).ok();
        assert!(!is_refused(world, &mut core, "q"));
    });
}

#[test]
fn credit_is_refused_before_the_first_message_for_a_full_queue() {
    each(|world| {
        declare_rejecting(world, Some(2), None);
        world.fill("q", 1..=2);

        let mut core = Core::connect(world);
        assert!(is_refused(world, &mut core, "q"));
        drain(world);
        assert!(!is_refused(world, &mut core, "q"));
    });
}

#[test]
fn a_dropped_message_that_can_never_fit_is_reported_once_and_only_to_its_sender() {
    each(|world| {
        declare_rejecting(world, None, Some(10_000));
        let [mut sender, mut other] = [(); 2].map(|()| Core::connect(world));
        sender.write_message(world, &message("q", 1).length(20_000).non_durable(), false);
        world.run();

        assert!(!is_refused(world, &mut other, "q"));
        assert!(is_refused(world, &mut sender, "q"));
        assert!(!is_refused(world, &mut sender, "q"));
    });
}

#[test]
fn the_rollback_of_a_branch_after_refused_credit_uses_no_attempt() {
    each(|world| {
        declare_rejecting(world, Some(1), None);
        world.fill("q", [9]);
        world.fill("in", [1]);

        for round in 0..12 {
            let branch = format!("branch{round}");
            let mut core = Core::connect_in(world, Mode::Xa);
            assert!(is_refused(world, &mut core, "q"));
            core.consume(world, "in");
            core.events(world);

            core.xa_start(world, &branch);
            core.acknowledge(world, 1).ok();
            core.xa_end(world, &branch);
            core.xa_roll_back(world, &branch);
            core.close(world);

            assert_eq!(world.queue("in").counters.depth, 1, "round {round}");
        }
    });
}
