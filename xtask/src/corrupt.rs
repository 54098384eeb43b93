//! `cargo xtask corrupt`: runs the example `corrupt` of core/journal, which damages the files of simulated stores.

use crate::{command, workspace};

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask corrupt [--cases N] [--seed N]

Flips bits, zeroes blocks, and truncates, removes or swaps files. Fails if a start, verify or salvage loses or changes a
message without reporting it.

  --cases N   number of cases (default: 10000, or 1 with --seed)
  --seed N    number of the first case
";

/// Runs the example with its own output on the terminal.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let mut cargo = command::cargo(&workspace::root());
    cargo.args([
        "run",
        "--quiet",
        "--profile=optimized",
        "--package",
        "packhorse-journal",
        "--features",
        "sim",
        "--example",
        "corrupt",
        "--",
    ]);
    command::watch(cargo.args(arguments))
}
