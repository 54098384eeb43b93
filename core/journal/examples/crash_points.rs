//! Crashes the journal at every disk operation of its workloads and prints what was recovered.
//!
//! `cargo run -p packhorse-journal --features sim --example crash_points --
//! [--quick] [--seeds N] [--workload NAME] [--seed N] [--op N]`

use packhorse_journal::sim::{
    Points, Tally, back_up_under_load, crash_everywhere, crash_salvages, crash_upgrades, workloads,
};
use std::process::ExitCode;

/// Runs all crashes of one row of the table under a seed.
type Run = Box<dyn Fn(u64) -> Tally>;

#[expect(
    clippy::disallowed_methods,
    reason = "this is a program: its arguments come from the command line"
)]
fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let mut only = None;
    let mut seeds = 1..2;
    let mut points = Points::All;

    while let Some(name) = args.next() {
        if name == "--quick" {
            points = Points::Each(5);
            continue;
        }

        let value = args.next().unwrap_or_default();
        let number = || {
            value
                .parse::<u64>()
                .unwrap_or_else(|_| panic!("{name} needs a number, not {value:?}"))
        };
        match name.as_str() {
            "--workload" => only = Some(value),
            "--seed" => seeds = number()..number() + 1,
            "--seeds" => seeds = 1..number() + 1,
            "--op" => points = Points::One(number()),
            _ => panic!(
                "unknown option {name}; there are --quick, --workload, --seed, --seeds and --op"
            ),
        }
    }

    let mut chosen: Vec<(&str, Run)> = Vec::new();
    for workload in workloads() {
        chosen.push((
            workload.name,
            Box::new(move |seed| crash_everywhere(&workload, seed, points)),
        ));
    }
    chosen.push(("format-upgrade", Box::new(crash_upgrades)));
    chosen.push(("salvage", Box::new(crash_salvages)));
    chosen.push(("backup", Box::new(back_up_under_load)));
    chosen.retain(|(name, _)| only.as_ref().is_none_or(|only| only == name));
    assert!(!chosen.is_empty(), "there is no workload {only:?}");

    let titles = [
        "disk ops",
        "checkpoints",
        "recycled",
        "compacted",
        "recoveries",
        "failed",
    ];
    println!(
        "{:28} {:>9} {:>11} {:>8} {:>9} {:>11} {:>8}",
        "workload", titles[0], titles[1], titles[2], titles[3], titles[4], titles[5]
    );

    let mut passed = 0;
    let mut failures_of_all = 0;
    let mut recoveries = 0;

    for (name, run) in &chosen {
        let mut ops = 0;
        let mut checkpoints = 0;
        let mut recycled = 0;
        let mut starts = 0;
        let mut failures = Vec::new();
        let mut compacted = 0;

        for seed in seeds.clone() {
            let tally = run(seed);
            ops += tally.disk_ops;
            checkpoints += tally.checkpoints;
            recycled += tally.recycled;
            compacted += tally.compacted;
            starts += tally.recoveries;
            passed += tally.passed;
            failures.extend(tally.failures);
        }

        let failed = failures.len();
        println!(
            "{name:28} {ops:>9} {checkpoints:>11} {recycled:>8} {compacted:>9} {starts:>11} {failed:>8}"
        );
        for failure in failures.iter().take(3) {
            println!("  {failure}");
        }
        failures_of_all += failed;
        recoveries += starts;
    }

    println!("{} workloads, {recoveries} recoveries", chosen.len());
    println!("{passed} passed, {failures_of_all} failed");
    if failures_of_all > 0 {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}
