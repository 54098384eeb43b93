//! Damages the files of simulated stores, and prints the outcomes of recovery and salvage.
//!
//! `cargo run -p packhorse-journal --features sim --example corrupt -- [--cases N] [--seed FIRST]`

use packhorse_journal::sim::{DAMAGE_KINDS, Outcomes, corrupt};
use std::process::ExitCode;

#[expect(
    clippy::disallowed_methods,
    reason = "this is a program: its arguments come from the command line"
)]
fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let mut first = None;
    let mut count = None;
    while let Some(name) = args.next() {
        match (
            name.as_str(),
            args.next().and_then(|value| value.parse::<u64>().ok()),
        ) {
            ("--cases", Some(n)) => count = Some(n),
            ("--seed", Some(n)) => first = Some(n),
            _ => {
                eprintln!("cannot use {name}; the options are --cases N and --seed N");
                return ExitCode::from(2);
            }
        }
    }

    let count = count.unwrap_or(if first.is_some() { 1 } else { 10_000 });
    let first = first.unwrap_or(0);

    let mut all = corrupt(first..first + count);
    let row = |name: &str, cells: [String; 8]| {
        println!(
            "{name:14}{}",
            cells.map(|cell| format!("{cell:>11}")).concat()
        )
    };
    row(
        "damage",
        [
            "intact",
            "refused",
            "reported",
            "saved all",
            "rebuilt",
            "gaps",
            "compacted",
            "failed",
        ]
        .map(String::from),
    );

    let mut failed = 0;
    for kind in DAMAGE_KINDS {
        let Outcomes {
            intact,
            refused,
            reported,
            saved_all,
            rebuilt,
            gaps,
            compacted,
            failures,
        } = all.remove(kind).unwrap_or_default();
        row(
            kind,
            [
                intact,
                refused,
                reported,
                saved_all,
                rebuilt,
                gaps,
                compacted,
                failures.len() as u64,
            ]
            .map(|n| n.to_string()),
        );
        for failure in failures.iter().take(3) {
            println!("  {failure}");
        }
        failed += failures.len() as u64;
    }

    println!("{} passed, {failed} failed", count - failed);
    if failed > 0 {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}
