//! Plain AMQP bridges to real brokers of other makers. A fault may duplicate messages, and must not lose any.

use super::{Options, await_depth, is_clean};
use crate::system::{Running, System};
use packhorse_test_support::{Link, Relay};
use serde_json::Value;
use std::time::Duration;

struct Case {
    queue: &'static str,
    push: bool,
    count: u64,
    size: u64,
    /// Whether the link is cut and Packhorse is killed during the transfer.
    faults: bool,
}

const CASES: [Case; 6] = [
    Case {
        queue: "push.small",
        push: true,
        count: 2000,
        size: 1024,
        faults: false,
    },
    Case {
        queue: "pull.small",
        push: false,
        count: 2000,
        size: 1024,
        faults: false,
    },
    Case {
        queue: "push.large",
        push: true,
        count: 4,
        size: 3 << 20,
        faults: false,
    },
    Case {
        queue: "pull.large",
        push: false,
        count: 4,
        size: 3 << 20,
        faults: false,
    },
    Case {
        queue: "push.faults",
        push: true,
        count: 4000,
        size: 1024,
        faults: true,
    },
    Case {
        queue: "pull.faults",
        push: false,
        count: 4000,
        size: 1024,
        faults: true,
    },
];

pub(super) fn run(options: &Options) -> Result<(), String> {
    let mut failed = 0;
    for name in &options.with {
        let dir = options.temporary()?;
        let queues = CASES.map(|case| case.queue.to_string());
        let (peer, addresses) = System::peer(&options.peers, name)?.start(dir.path(), &queues)?;
        for (case, address) in CASES.iter().zip(addresses.chunks(1)) {
            // Artemis drops what it has already seen under the same duplicate id.
            let exact = !case.faults || (case.push && name == "artemis");
            let allowed: &[&str] = if exact {
                &[]
            } else {
                &["duplicated", "reordered"]
            };

            let (passed, detail) = match transfer(options, &peer, address, case) {
                Ok(violations) => (is_clean(&violations, allowed), violations.to_string()),
                Err(error) => (false, error),
            };

            let verdict = if passed { "ok" } else { "FAILED" };
            println!(
                "{name:<9}{:<12}{:>5} messages: {verdict} {detail}",
                case.queue, case.count
            );
            failed += u32::from(!passed);
        }
    }

    if failed == 0 {
        Ok(())
    } else {
        Err(format!("{failed} cases failed"))
    }
}

/// Moves the messages of a case, and returns the violations that their consumer found.
fn transfer(
    options: &Options,
    peer: &Running,
    remote: &[String],
    case: &Case,
) -> Result<Value, String> {
    let &Case {
        queue,
        push,
        count,
        size,
        faults,
    } = case;

    let dir = options.temporary()?;
    let link = Link::default();
    let relay = Relay::to(&peer.amqp, &link);
    let local = &[queue.to_string()][..];
    let mut ours = options.start_ours(dir.path())?;
    let (source, address, direction) = if push {
        (&ours, local, "push")
    } else {
        (peer, remote, "pull")
    };
    options.send(source, address, count, size)?;

    // The latency and the small window make the transfer last until the faults.
    link.set_delay(Duration::from_millis(10));
    let login = peer
        .login
        .as_ref()
        .map(|(user, password)| format!("{user}:{password}@"))
        .unwrap_or_default();

    let flags = format!(
        "--include {queue} --direction {direction} {}",
        if faults { "--window 50" } else { "" }
    );
    options.cli(
        &ours,
        &format!(
            "bridge add test --peer amqp://{login}{} {flags}",
            relay.address()
        ),
    )?;

    let await_moved = |ours: &Running, moved| {
        await_depth(ours, |depth| {
            if push {
                depth <= count - moved
            } else {
                depth >= moved
            }
        })
    };
    if faults {
        await_moved(&ours, count / 4)?;
        relay.cut();
        relay.heal();
        await_moved(&ours, count / 2)?;
        ours.kill();
        ours = options.start_ours(dir.path())?;
    }

    await_moved(&ours, count)?;
    let (target, address) = if push { (peer, remote) } else { (&ours, local) };
    options.receive(target, address, count, size)
}
