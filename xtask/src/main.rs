//! `cargo xtask TASK`: the commands that build, test, check and package the workspace. Each task
//! has a module, and this file only picks one.
//!
//! This crate must not depend on another crate of the workspace. A task starts binaries and reads
//! files, so that it can report what is wrong even when nothing else compiles.
//!
//! A [`steps::Step`] is one stage of `cargo xtask test`, a [`tidy::Finding`] is a broken repository
//! rule, and [`workspace::Metadata`] describes the crates. Start reading at [`run_task`], and go on
//! to `test.rs` and `steps.rs`.

mod bench;
mod campaign;
mod check;
mod codegen;
mod command;
mod corrupt;
mod crash;
mod crash_points;
mod dist;
mod durability;
mod interop;
mod mutants;
mod readme;
mod record;
mod reference;
mod rustc_wrapper;
mod sim;
mod steps;
mod test;
mod tidy;
mod tools;
mod workspace;

use std::process::ExitCode;

const USAGE: &str = "\
cargo xtask TASK

  check [CRATE…]         formatting, clippy and the tests of the changed crates
  test [STEP…]           every test and a sample of each harness; this is what CI runs
  campaign [PART…]       full-size runs, planted faults, mutants and instruction counts
  dist [--verify]        build the tarball, the Debian package and the image

  tidy                   check repository rules: documents, dependencies, headers
  codegen [--check]      regenerate (or verify) the durability report;
                         without --check also the references of commands, settings and metrics
  durability [--check]   regenerate (or verify) the tables of docs/reference/durability-report.md
  crash-points [ARGS…]   crash the journal at each disk operation and verify recovery
                         (--quick, --seeds N, --seed N, --workload NAME, --op N)
  corrupt [ARGS…]        damage the files of stores and check that nothing is lost silently
  crash ARGS…            kill the real broker, cut its power or fail its flushes under load
  sim ARGS…              simulate brokers, clients and faults deterministically
  mutants [SUBJECT…]     change one line at a time and check that a test fails
  bench KIND [ARGS…]     measure throughput, latency or instruction counts

`cargo xtask TASK --help` describes the arguments of a task.
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((task, rest)) = arguments.split_first() else {
        eprint!("{USAGE}");
        return ExitCode::from(2);
    };

    if matches!(rest, [flag] if flag == "--help" || flag == "-h") {
        print!("{}", usage(task));
        return ExitCode::SUCCESS;
    }

    let run = if rustc_wrapper::is_current_process() {
        rustc_wrapper::run
    } else {
        run_task
    };
    match run(task, rest) {
        Ok(()) => ExitCode::SUCCESS,
        // The counts must stay the last line.
        Err(text) if text == test::STEPS_FAILED => ExitCode::FAILURE,
        Err(text) => {
            eprintln!("xtask: {text}");
            ExitCode::FAILURE
        }
    }
}

fn run_task(task: &str, rest: &[String]) -> Result<(), String> {
    match task {
        "check" => check::run(rest),
        "campaign" => campaign::run(rest),
        "test" => test::run(rest),
        "dist" => dist::run(rest),
        "codegen" => codegen::run(rest),
        "tidy" => tidy::run(rest),
        "crash-points" => crash_points::run(rest),
        "corrupt" => corrupt::run(rest),
        "crash" => crash::run(rest),
        "durability" => durability::run(rest),
        "sim" => sim::run(rest),
        "mutants" => mutants::run(rest),
        "bench" => bench::run(rest),
        "help" | "--help" | "-h" => {
            print!("{USAGE}");
            Ok(())
        }
        other => Err(format!("there is no task `{other}`.\n\n{USAGE}")),
    }
}

fn usage(task: &str) -> &'static str {
    match task {
        "check" => check::USAGE,
        "test" => test::USAGE,
        "dist" => dist::USAGE,
        "campaign" => campaign::USAGE,
        "corrupt" => corrupt::USAGE,
        "crash" => crash::USAGE,
        "sim" => sim::USAGE,
        "mutants" => mutants::USAGE,
        "bench" => bench::USAGE,
        _ => USAGE,
    }
}
