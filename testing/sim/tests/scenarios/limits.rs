//! Transactions and producers against limits that are never lifted: nothing waits forever, and no queue holds more
//! than twice its limit.

use super::*;
use packhorse_broker::{Command, OnFull, QueueLimits, QueuePatch};
use packhorse_client_core::transaction::flags;

/// Creates a queue that blocks producers at a random message count, and returns that count.
fn limited(script: &mut Script, name: &str) -> u64 {
    let max = script.draw(1, 12);
    let limits = Some(QueueLimits {
        max_messages: Some(max),
        max_bytes: None,
        on_full: OnFull::Block,
    });
    script.operate(Command::QueuePut {
        name: name.into(),
        patch: QueuePatch {
            limits,
            ..QueuePatch::default()
        },
    });
    max
}

fn assert_at_most(script: &mut Script, name: &str, most: u64) {
    if let Some(queue) = script.queue(name) {
        assert!(
            queue.counters.depth + queue.counters.staged <= most,
            "at most {most}: {:?}",
            queue.counters
        );
    }
}

#[test]
fn a_branch_commits_exactly_if_it_fits_within_twice_the_limits() {
    worlds(9_100, 12, |script| {
        let max = limited(script, Q);
        let other_max = limited(script, "other");
        let before = script.draw(0, max);
        filled(script, Q, before);

        let who = script.client();
        let branch = script.branch();
        let control = script.control(who);
        let tx = script.coordinator(control).begin(&branch);
        if before > 0 {
            let receiver = script.consumer(who, Q, 1);
            let got = script.receive(receiver, 0, 1);
            script.accept_in(&tx, receiver, got[0].delivery);
        }

        let mut fits = true;
        for (name, capacity) in [(Q, 2 * max - before), ("other", 2 * other_max)] {
            let sender = script.producer(who, name);
            let count = script.draw(capacity - 1, capacity + 1);
            script.send_in(&tx, sender, count);
            fits &= count <= capacity;
        }

        script.coordinator(control).end(&branch, flags::SUCCESS);
        assert_at_most(script, Q, 2 * max);
        assert_at_most(script, "other", 2 * other_max);
        assert_eq!(
            script.coordinator(control).commit_one_phase(&branch),
            Some(if fits { 0 } else { 107 })
        );
    });
}

#[test]
fn branches_that_together_fill_a_queue_all_reach_their_end() {
    worlds(9_200, 6, |script| {
        let max = limited(script, Q);
        let mut branches = Vec::new();
        for _ in 0..script.draw(2, 5) {
            let who = script.client();
            let branch = script.branch();
            let control = script.control(who);
            let sender = script.producer(who, Q);
            branches.push((
                control,
                sender,
                script.coordinator(control).begin(&branch),
                branch,
            ));
        }

        for (_, sender, tx, _) in &branches {
            let count = script.draw(max, 3 * max);
            script.send_in(tx, *sender, count);
        }

        for (control, _, _, branch) in &branches {
            assert!(
                script
                    .coordinator(*control)
                    .end(branch, flags::SUCCESS)
                    .is_some()
            );
            assert_at_most(script, Q, 2 * max);
        }

        for (control, _, _, branch) in &branches {
            script.coordinator(*control).rollback(branch);
        }
    });
}

#[test]
fn producers_attached_beforehand_stay_within_twice_the_limit() {
    worlds(9_300, 4, |script| {
        let max = limited(script, Q);
        let mut senders = Vec::new();
        for _ in 0..20 {
            let who = script.client();
            senders.push(script.producer(who, Q));
        }

        script.rest();
        for sender in senders.iter() {
            script.send(*sender, 3);
        }

        script.wait(200_000);
        let who = script.client();
        let receiver = script.consumer(who, Q, 60);
        for at in 0..60 {
            assert_at_most(script, Q, 2 * max);
            let got = script.receive(receiver, at, 1);
            decide(script, receiver, &got[..1], Verdict::Accept);
        }
        script.rest();
    });
}
