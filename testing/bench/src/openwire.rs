//! B3 and B6 with a stock JMS client, beside Classic and Artemis. The load is `peers/JmsLoad.java`.

use crate::java::{self, PEERS, Sample, Seconds};
use crate::slow_flush::FlushDelay;
use crate::stats::{print_target, report, rotation};
use crate::system::{System, listener};
use clap::Args;
use packhorse_test_support::SlowFlush;
use std::error::Error;
use std::path::{Path, PathBuf};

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
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Seconds of load before it, in which the JVMs compile
    #[arg(long, default_value_t = 30)]
    warm_up: u16,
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

        let mut rounds = vec![vec![Sample::default(); systems.len()]; options.rounds.into()];
        for (round, samples) in rounds.iter_mut().enumerate() {
            for index in rotation(round, systems.len()) {
                let system = &systems[index];
                let sample = measure(options, system, workers, batch)?;
                println!("round {}, {name}, {}: {sample}", round + 1, system.name());
                samples[index] = sample;
            }
        }
        report_case(name, &systems, &rounds);
    }
    Ok(())
}

/// Prints the medians of each system, and the ratios of ours, which is the first, to the better peer.
fn report_case(name: &str, systems: &[System], rounds: &[Vec<Sample>]) {
    for (index, system) in systems.iter().enumerate() {
        let print = |what: &str, figure: fn(&Sample) -> f64| {
            let figures = rounds.iter().map(|samples| figure(&samples[index]));
            report(&format!("{name}, {}, {what}", system.name()), figures);
        };

        print("msg/s", |sample| sample.per_second);
        print("broker's CPU per message, µs", |sample| sample.server_us);
        print("client's CPU per message, µs", |sample| sample.client_us);
    }
    if systems.len() == 1 {
        return;
    }

    let rates = rounds.iter().map(|samples| {
        let peers = samples[1..].iter().map(|sample| sample.per_second);
        samples[0].per_second / peers.fold(0.0, f64::max)
    });
    let ratio = report(&format!("{name}, ratio to the better peer"), rates);
    print_target("2 × the better peer", ratio >= 2.0);

    let costs = rounds.iter().map(|samples| {
        let peers = samples[1..].iter().map(|sample| sample.server_us);
        samples[0].server_us / peers.fold(f64::MAX, f64::min)
    });
    report(&format!("{name}, CPU time against the better peer"), costs);
}

fn measure(
    options: &Options,
    system: &System,
    workers: u32,
    batch: u32,
) -> Result<Sample, Box<dyn Error>> {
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

    let script = if options.core {
        "artemis-embedded"
    } else {
        "classic"
    };
    let mut client = java::client(script);
    client.args([&address, &workers.to_string(), &batch.to_string(), "xa"]);

    let seconds = Seconds {
        warm_up: options.warm_up,
        measured: options.seconds,
    };
    let sample = java::measure(&mut client, seconds, &[broker.pid])?;

    if let Some(slow_flush) = slow_flush {
        let count = slow_flush.library.count();
        println!("{}: {count} flushes were delayed", system.name());
    }
    Ok(sample)
}
