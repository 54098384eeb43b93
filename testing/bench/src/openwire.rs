//! B3 and B6 with a stock JMS client, beside Classic and Artemis. The load is `peers/JmsLoad.java`.

use crate::slow_flush::FlushDelay;
use crate::stats::{print_target, report, rotation};
use crate::system::{System, listener, text};
use clap::Args;
use packhorse_test_support::SlowFlush;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

const PEERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers");
/// Each case's name, workers, and messages per XA branch.
const CASES: [(&str, u32, u32); 4] = [
    ("B2", 1, 0),
    ("B3", 64, 0),
    ("B6-xa", 64, 1),
    ("B6-xa-10", 16, 10),
];

#[derive(Args)]
pub(crate) struct Options {
    /// The cases to run; all by default
    #[arg(value_parser = CASES.map(|(name, ..)| name))]
    cases: Vec<String>,
    /// The binary of the broker
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// The other brokers; none if the option has no value
    #[arg(long, num_args = 0..=1, value_delimiter = ',', default_value = "classic,artemis")]
    with: Vec<String>,
    /// Use the Artemis Core client, which can also run B2; combine with `--with artemis-embedded`
    #[arg(long)]
    core: bool,
    /// Add this many microseconds to each flush of every broker, and set data.io to threads
    #[arg(long, value_name = "MICROSECONDS")]
    flush_delay: Option<u32>,
    /// Number of rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Seconds of each measurement
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Seconds of load before it, in which the JVMs compile
    #[arg(long, default_value_t = 30.0)]
    warm_up: f64,
    /// Where the data directories are made
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

/// Prints each measurement, then the medians. Ratios are taken within rounds.
pub(crate) fn run(options: &Options) -> Result<(), Box<dyn Error>> {
    let mut arguments = vec!["--openwire".into(), "127.0.0.1:0".into()];
    if options.flush_delay.is_some() {
        arguments.push(SlowFlush::SERVE_ARGUMENT.into());
    }

    let mut systems = vec![System::Ours {
        binary: options.broker.clone(),
        arguments,
    }];
    for name in &options.with {
        systems.push(System::peer(Path::new(PEERS), name)?);
    }

    for (name, workers, batch) in CASES {
        let is_chosen = options.cases.is_empty() || options.cases.iter().any(|case| case == name);
        if !is_chosen || (name == "B2" && !options.core) {
            continue;
        }

        let mut rounds = vec![vec![0.0; systems.len()]; options.rounds.into()];
        for (round, rates) in rounds.iter_mut().enumerate() {
            for index in rotation(round, systems.len()) {
                let system = &systems[index];
                let rate = measure(options, system, workers, batch)?;
                println!(
                    "round {}, {name}, {}: {rate:.0} msg/s",
                    round + 1,
                    system.name()
                );
                rates[index] = rate;
            }
        }
        report_case(name, &systems, &rounds);
    }
    Ok(())
}

/// Prints the median rate of each system, and the ratio of ours, which is the first, to the better peer.
fn report_case(name: &str, systems: &[System], rounds: &[Vec<f64>]) {
    for (index, system) in systems.iter().enumerate() {
        let rates = rounds.iter().map(|rates| rates[index]);
        report(&format!("{name}, {}, msg/s", system.name()), rates);
    }

    if systems.len() > 1 {
        let ratios = rounds.iter().map(|rates| {
            let best_peer = rates[1..].iter().copied().fold(0.0, f64::max);
            rates[0] / best_peer
        });
        let ratio = report(&format!("{name}, ratio to the better peer"), ratios);
        print_target("2 × the better peer", ratio >= 2.0);
    }
}

fn measure(
    options: &Options,
    system: &System,
    workers: u32,
    batch: u32,
) -> Result<f64, Box<dyn Error>> {
    let dir = tempfile::Builder::new()
        .prefix("packhorse-bench")
        .tempdir_in(&options.dir)?;
    let slow_flush = options
        .flush_delay
        .map(|delay_us| FlushDelay::build(dir.path(), delay_us))
        .transpose()?;

    let mut environment = vec![("CLASSIC_OPENWIRE", "true".into())];
    environment.extend(slow_flush.as_ref().map(|delay| delay.library.variable()));
    let (broker, _) = system.start_with(dir.path(), &["bench-0".into()], &environment)?;

    // A peer has only one port.
    let address = if system.is_peer() {
        broker.amqp.clone()
    } else {
        listener(dir.path(), "openwire")?
    };
    let rate = run_client(options, &address, workers, batch)?;

    if let Some(slow_flush) = slow_flush {
        let count = slow_flush.library.count();
        println!("{}: {count} flushes were delayed", system.name());
    }
    Ok(rate)
}

/// Returns the messages that the client received per second.
fn run_client(
    options: &Options,
    address: &str,
    workers: u32,
    batch: u32,
) -> Result<f64, Box<dyn Error>> {
    let script = if options.core {
        "artemis-embedded"
    } else {
        "classic"
    };
    let numbers = [
        workers.into(),
        batch.into(),
        options.warm_up,
        options.seconds,
    ];

    let output = text(
        Command::new(Path::new(PEERS).join(script))
            .args(["load", address])
            .args(numbers.map(|number| number.to_string())),
    )?;
    Ok(output.trim().parse()?)
}
