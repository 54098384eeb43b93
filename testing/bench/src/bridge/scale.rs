//! The cost of many bridged queues, summed over both brokers.

use super::{Options, await_depth, print_target, report};
use crate::pause;
use crate::usage::{Snapshot, rss_mib};
use packhorse_test_support::{Link, Relay};
use std::time::{Duration, Instant};

/// The load generator needs a connection per queue, and those must not dominate the memory.
const QUEUES_AT_ONCE: usize = 100;

struct Cost {
    memory_mib: f64,
    reconnect_ms: f64,
    idle_percent: f64,
}

pub(super) fn run(options: &Options) -> Result<(), String> {
    let few = measure(options, options.queues)?;
    let many = measure(options, 10 * options.queues)?;
    for (name, growth) in [
        ("memory", many.memory_mib / few.memory_mib),
        ("reconnect time", many.reconnect_ms / few.reconnect_ms),
    ] {
        let target = format!("{name} grows at most 10 times, measured {growth:.1}");
        print_target(&target, growth <= 10.0);
    }

    // The kernel counts CPU time in ticks of 10 ms.
    print_target("idle CPU below 0.5 % of a core", many.idle_percent < 0.5);
    Ok(())
}

fn measure(options: &Options, count: u64) -> Result<Cost, String> {
    let dirs = [options.temporary()?, options.temporary()?];
    let source = options.start_ours(dirs[0].path())?;
    let target = options.start_ours(dirs[1].path())?;
    let relay = Relay::to(&target.amqp, &Link::default());
    let pids = [source.pid, target.pid];
    let queues: Vec<String> = (0..count).map(|number| format!("q{number}")).collect();
    let send = || {
        queues
            .chunks(QUEUES_AT_ONCE)
            .try_for_each(|some| options.send(&source, some, some.len() as u64, 16))
    };

    let empty_mib = rss_mib(&pids);
    send()?;
    options.cli(
        &source,
        &format!("bridge add bench --include # --peer {}", relay.address()),
    )?;
    await_depth(&source, |depth| depth == 0)?;

    let memory_mib = report(
        &format!("{count} queues: memory above empty brokers, MiB"),
        [rss_mib(&pids) - empty_mib],
    );

    // A reconnect ends when every lane has reconciled and moved one message. Stopping the bridge leaves out the back-off.
    let mut times = Vec::new();
    for round in 0..options.rounds {
        relay.cut();
        options.cli(&source, "bridge stop bench")?;
        send()?;
        relay.heal();
        let started = Instant::now();
        options.cli(&source, "bridge start bench")?;
        await_depth(&source, |depth| depth == 0)?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
        await_depth(&target, |depth| depth == count * u64::from(round + 2))?;
    }
    let reconnect_ms = report(&format!("{count} queues: reconnect, ms"), times);

    let percent = idle_cpu_percent(&pids, options.seconds)?;
    let idle_percent = report(&format!("{count} queues: idle CPU, % of a core"), [percent]);
    Ok(Cost {
        memory_mib,
        reconnect_ms,
        idle_percent,
    })
}

/// Lets the processes settle, and then measures their CPU time as a percentage of one core.
fn idle_cpu_percent(pids: &[u32], seconds: u64) -> Result<f64, String> {
    pause(Duration::from_secs(2));

    let before = Snapshot::take()?;
    pause(Duration::from_secs(seconds));
    let after = Snapshot::take()?;

    let cpu_us: f64 = pids.iter().map(|&pid| after.cpu_us(&before, pid)).sum();
    Ok(cpu_us / 1e4 / seconds as f64)
}
