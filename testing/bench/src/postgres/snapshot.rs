//! Throughput while another session's snapshot keeps vacuum from removing dead rows.

use super::{Options, Result, case};
use crate::load::Load;
use crate::scenario::{PIPE_1K, Times};
use crate::stats::{print_target, report};
use crate::system::Running;
use std::io::Write;
use std::process::Stdio;

/// Messages per second while the snapshot ages. Nearly each is a block of its own.
const AGING_RATE: f64 = 1000.0;
const ALARM_DUE_SECONDS: f64 = 330.0;
const CASES: [&str; 2] = ["B1", PIPE_1K];

pub(super) fn run(options: &Options) -> Result<()> {
    println!(
        "\nAfter {} s of traffic under a held snapshot",
        options.snapshot_seconds
    );

    let server = options.server()?;
    let dir = tempfile::tempdir_in(&options.dir)?;
    let (broker, _) = options.packhorse(&server).start(dir.path(), &[])?;
    let normal = median_rates(options, &broker, "before")?;

    let mut session = server
        .command("psql")
        .arg("packhorse")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()?;
    writeln!(
        session.stdin.as_ref().ok_or("psql has no input")?,
        "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1;"
    )?;
    server.until(
        "SELECT count(backend_xmin) > 0 FROM pg_stat_activity WHERE state = 'idle in transaction'",
    );

    let aging = Times {
        measured: options.snapshot_seconds,
        ..options.times()
    };
    pipe(options, &broker, PIPE_1K, Some(AGING_RATE), aging)?;

    let held = median_rates(options, &broker, "under the snapshot")?;
    let alarms = broker.status()?.unwrap_or_default()["alarms"].to_string();
    session.wait()?;

    for (name, (held, normal)) in CASES.iter().zip(held.iter().zip(normal)) {
        let ratio = report(&format!("{name}, ratio"), [held / normal]);
        print_target("at least 0.7", ratio >= 0.7);
    }
    println!("alarms: {alarms}");
    if options.snapshot_seconds >= ALARM_DUE_SECONDS && !alarms.contains("vacuum-blocked") {
        return Err("the snapshot has raised no alarm".into());
    }
    Ok(())
}

/// Prints and returns the median rate of each case.
fn median_rates(options: &Options, broker: &Running, when: &str) -> Result<Vec<f64>> {
    let mut medians = Vec::new();
    for name in CASES {
        let mut rates = Vec::new();
        for _ in 0..options.rounds {
            rates.push(pipe(options, broker, name, None, options.times())?);
        }

        let label = format!("{name} with a consumer, {when}, messages/s");
        medians.push(report(&label, rates));
    }
    Ok(medians)
}

fn pipe(
    options: &Options,
    broker: &Running,
    name: &str,
    rate: Option<f64>,
    times: Times,
) -> Result<f64> {
    let arguments = case(name).arguments(rate, crate::monotonic_ns(), &times);
    let ended = Load::at_once(&options.broker, broker, &["bench".into()], &arguments)?;
    let rate = ended.figures["consumer"]["per_second"]
        .as_f64()
        .filter(|_| !ended.violated);
    Ok(rate.ok_or_else(|| format!("the load found violations: {}", ended.figures))?)
}
