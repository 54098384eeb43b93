//! `packhorse-client` beside `fe2o3-amqp`, in interleaved rounds. The workloads are in `testing/bench/clients`.

use crate::stats::Range;
use crate::system::System;
use clap::Args;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// fe2o3-amqp runs with and without `TCP_NODELAY`, and its better figure counts.
const LIBRARIES: [&str; 3] = ["packhorse", "fe2o3", "fe2o3-nodelay"];
/// `receive` consumes what `send` has left in the queue.
const MODES: [&str; 3] = ["send", "receive", "both"];

#[derive(Args)]
pub(crate) struct Options {
    /// The binary of the broker
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds of sending in each measurement
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// Body sizes in bytes
    #[arg(long, value_delimiter = ',', default_value = "16,1024", value_parser = clap::value_parser!(u32).range(8..))]
    sizes: Vec<u32>,
    /// Worker threads of the clients' tokio runtime; 0 selects the current-thread runtime
    #[arg(long, default_value_t = 0)]
    workers: u16,
    /// Where the data directories are made
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    per_second: f64,
    cpu_us: f64,
}

/// One mode's samples, by library.
type Samples = [Sample; LIBRARIES.len()];

/// Prints each measurement, then a table of medians. Ratios are taken within rounds.
pub(crate) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let program = build()?;
    let mut rows = Vec::new();
    for &size in &options.sizes {
        let rounds = (0..options.rounds).map(|round| run_round(options, &program, size, round));
        let rounds = rounds.collect::<Result<Vec<_>, _>>()?;
        for (index, mode) in MODES.iter().enumerate() {
            let cells = cells(rounds.iter().map(|round| round[index]))
                .ok_or("--rounds must be at least 1")?;
            rows.push(format!("| {mode}, {size} B | {cells} |"));
        }
    }

    println!(
        "\n| Case | msg/s | fe2o3 msg/s | Ratio (target ≥ 2) | CPU µs/msg | fe2o3 CPU µs/msg | Ratio (target ≤ 0.5) |"
    );
    println!("|---|---:|---:|---:|---:|---:|---:|\n{}", rows.join("\n"));
    Ok(())
}

fn build() -> Result<PathBuf, Box<dyn Error>> {
    let target = std::env::current_exe()?.with_file_name("../bench-clients");
    let mut cargo = Command::new("cargo");
    cargo
        .args(["build", "--release", "--target-dir"])
        .arg(&target);
    if !cargo
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/clients"))
        .status()?
        .success()
    {
        return Err("cannot build testing/bench/clients".into());
    }
    Ok(target.join("release/bench-clients"))
}

/// Measures every library on one fresh broker.
fn run_round(
    options: &Options,
    program: &Path,
    size: u32,
    round: usize,
) -> Result<[Samples; MODES.len()], Box<dyn Error>> {
    let dir = tempfile::Builder::new()
        .prefix("packhorse-bench")
        .tempdir_in(&options.dir)?;
    let (broker, _) = System::Ours {
        binary: options.broker.clone(),
        arguments: Vec::new(),
    }
    .start(dir.path(), &[])?;

    let numbers = [
        size.to_string(),
        options.seconds.to_string(),
        options.workers.to_string(),
    ];
    let mut by_mode = [Samples::default(); MODES.len()];

    for (index, library) in LIBRARIES
        .into_iter()
        .enumerate()
        .cycle()
        .skip(round)
        .take(LIBRARIES.len())
    {
        for (mode, samples) in MODES.into_iter().zip(&mut by_mode) {
            samples[index] = measure(
                Command::new(program)
                    .args([library, &broker.amqp, mode])
                    .args(&numbers),
            )?;
            let Sample { per_second, cpu_us } = samples[index];
            println!(
                "round {}, {size} B, {library}, {mode}: {per_second:.0} msg/s, {cpu_us:.2} CPU µs/msg",
                round + 1
            );
        }
    }
    Ok(by_mode)
}

fn measure(client: &mut Command) -> Result<Sample, Box<dyn Error>> {
    let output = client.stderr(Stdio::inherit()).output()?;
    let figures: Vec<f64> = str::from_utf8(&output.stdout)?
        .split_whitespace()
        .map(str::parse)
        .collect::<Result<_, _>>()?;
    let [messages, seconds, cpu_seconds] = figures[..] else {
        return Err(format!("{client:?} failed: {}", output.status).into());
    };
    Ok(Sample {
        per_second: messages / seconds,
        cpu_us: cpu_seconds * 1e6 / messages,
    })
}

fn cells(rounds: impl Iterator<Item = Samples> + Clone) -> Option<String> {
    let compare = |digits: usize, figure: fn(Sample) -> f64, better: fn(f64, f64) -> f64| {
        let pairs = rounds
            .clone()
            .map(|samples| samples.map(figure))
            .map(|[ours, first, second]| (ours, better(first, second)));
        let Range {
            median,
            least,
            most,
            ..
        } = Range::of(pairs.clone().map(|(ours, theirs)| ours / theirs).collect())?;

        let (ours, theirs) = pairs.unzip();
        let ours = Range::of(ours)?.median;
        let theirs = Range::of(theirs)?.median;
        Some(format!(
            "{ours:.digits$} | {theirs:.digits$} | {median:.2} ({least:.2} to {most:.2})"
        ))
    };

    Some(
        [
            compare(0, |sample| sample.per_second, f64::max)?,
            compare(2, |sample| sample.cpu_us, f64::min)?,
        ]
        .join(" | "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_library_counts_with_its_better_figure() {
        let round = [(600.0, 1.0), (100.0, 4.0), (200.0, 8.0)]
            .map(|(per_second, cpu_us)| Sample { per_second, cpu_us });
        let expected = "600 | 200 | 3.00 (3.00 to 3.00) | 1.00 | 4.00 | 0.25 (0.25 to 0.25)";
        assert_eq!(cells([round].into_iter()).unwrap(), expected);
    }
}
