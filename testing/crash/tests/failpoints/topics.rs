//! Topics when the process dies at a chosen write.

use super::{SMALL, ask};
use packhorse_crash::transact::{Answer, Bench, Heard, Ledger, Manager, flags};
use packhorse_crash::{Broken, Broker};
use serde_json::json;

/// Number of subscriptions on the topic, and also the number of queues.
const HALF: usize = 25;

/// Sends two messages to each target in a branch, and commits it. The large one is stored in a file that the
/// subscriptions share.
fn publish(manager: &mut Manager, ledger: &mut Ledger, branch: &str) -> Result<(), Broken> {
    let txn = manager.begin(branch)?;
    let queues = (0..2 * HALF).map(|nth| (format!("q{}", nth / 2), 200));
    for (address, size) in [200, 1_300_000]
        .map(|size| ("topic://t".to_string(), size))
        .into_iter()
        .chain(queues)
    {
        assert_eq!(
            manager.send_as(Some(&txn), &address, 0, true, size)?,
            Answer::Staged
        );
    }

    let codes = [
        manager.end(branch, flags::SUCCESS)?,
        ledger.prepare(manager, branch)?,
        ledger.decide(manager, branch, true)?,
    ];
    assert_eq!(codes, [0; 3], "{branch}");

    // The broker confirms this send only after it has written the fan-out.
    manager.send(None, "topic://other", 0).map(drop)
}

/// Returns the depths of the queues and of the subscriptions.
fn depths(broker: &Broker) -> [Vec<u64>; 2] {
    [("queues", "depth"), ("subscriptions", "messages")].map(|(list, field)| {
        let page = broker.get(&format!("/api/v1/{list}?limit={HALF}")).1;
        page[list]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item[field].as_u64().unwrap())
            .collect()
    })
}

/// Fault scenario FS-45.
#[test]
fn a_branch_over_queues_and_durable_subscriptions_is_all_or_nothing_at_each_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut bench = Bench::new(dir.path(), &SMALL);
    for nth in 0..HALF {
        let subscription = json!({ "topic": "t", "name": nth.to_string() }).to_string();
        assert_eq!(
            bench
                .broker()
                .request("POST", "/api/v1/subscriptions", &subscription)
                .0,
            201
        );
        assert_eq!(
            bench
                .broker()
                .request("PUT", &format!("/api/v1/queues/q{nth}"), "")
                .0,
            201
        );
    }

    let mut expected = 0;
    let mut in_doubt = 0;
    let mut n = 0;
    for round in 1..200 {
        n += 1;
        let branch = format!("topic-{round}");
        let mut manager = bench.client("application");
        ask(bench.broker(), "PUT", "/disk.write", &format!("crash@{n}"));

        let result = publish(&mut manager, &mut bench.ledger, &branch);
        match &result {
            Ok(()) => bench.kill(),
            Err(Broken::Lost(_)) => {
                bench.killed();
                bench.start();
            }
            Err(broken) => panic!("{branch}: {broken:?}"),
        }

        let mut manager = bench.manager();
        if manager.recover().unwrap().contains(&branch) {
            in_doubt += 1;
            assert_eq!(
                depths(bench.broker()),
                [[expected; HALF]; 2],
                "{branch} is in doubt"
            );
            assert_eq!(bench.decide(&mut manager, &branch, true), 0);
        }

        if matches!(
            bench.ledger.heard(&branch),
            Some(Heard::Deciding(_) | Heard::Decided(_))
        ) {
            expected += 2;
        }

        bench
            .broker()
            .until("all targets have the committed messages", |broker| {
                depths(broker) == [[expected; HALF]; 2]
                    && broker.get("/api/v1/topics/t").1["pending"] == 0
            });
        if result.is_ok() {
            if in_doubt > 0 {
                return assert!(expected > 2 * in_doubt, "{in_doubt} {expected}");
            }
            // Writes of checkpoints shift the count, so a sweep can miss the write of the commit.
            n = 0;
        }
    }
    panic!("no sweep both left a branch in doubt and ran to its end");
}
