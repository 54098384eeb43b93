//! The broker's CPU time per message with one option, divided by that without it in the same round.

use super::{Options, Result, tls_arguments};
use crate::row::Row;
use crate::scenario::{self, PIPE_1K, Times};
use crate::slot::{self, Settings};
use crate::stats::{print_target, report, rotation};
use crate::system::{OURS, Running, listener, text};
use packhorse_certs::Authority;
use packhorse_test_support::SlowFlush;
use std::process::Command;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Setup {
    Plain,
    Tls,
    Retention,
    Threads,
}

struct Comparison {
    case: &'static str,
    setup: Setup,
    max_ratio: f64,
}

const COMPARISONS: [Comparison; 3] = [
    Comparison {
        case: PIPE_1K,
        setup: Setup::Tls,
        max_ratio: 1.25,
    },
    Comparison {
        case: PIPE_1K,
        setup: Setup::Retention,
        max_ratio: 1.2,
    },
    Comparison {
        case: "B3",
        setup: Setup::Threads,
        max_ratio: 1.1,
    },
];

pub(super) fn run(options: &Options) -> Result<()> {
    COMPARISONS
        .iter()
        .try_for_each(|comparison| compare(options, comparison))
}

fn compare(options: &Options, comparison: &Comparison) -> Result<()> {
    let Comparison {
        case,
        setup,
        max_ratio,
    } = *comparison;
    let setups = [Setup::Plain, setup];

    let mut rounds = vec![[0.0; 2]; options.rounds.into()];
    for (round, cpu_us) in rounds.iter_mut().enumerate() {
        for index in rotation(round, setups.len()) {
            let row = measure(options, case, setups[index], round)?;
            println!("{:?}: {}", setups[index], row.line());
            cpu_us[index] = row.get("cpu_us").ok_or("the CPU time is missing")?;
        }
    }

    let ratios = rounds.iter().map(|[plain, other]| other / plain);
    let ratio = report(&format!("{case}, CPU time, {setup:?} / Plain"), ratios);
    print_target(&format!("at most {max_ratio}"), ratio <= max_ratio);
    Ok(())
}

fn measure(options: &Options, case: &str, setup: Setup, round: usize) -> Result<Row> {
    let dir = options.temporary()?;
    let ca = Authority::new(&dir);
    let arguments = match setup {
        Setup::Tls => tls_arguments(&ca.server(&["127.0.0.1"])),
        Setup::Threads => vec![SlowFlush::SERVE_ARGUMENT.into()],
        Setup::Plain | Setup::Retention => Vec::new(),
    };

    let case = &scenario::case(case);
    let (mut broker, queues) = options
        .ours(arguments)
        .start(dir.path(), &case.queue_names())?;
    if setup == Setup::Tls {
        broker.amqp = format!("amqps://{}", listener(dir.path(), "amqps")?);
        broker.ca_file = Some(ca.cert.clone());
    }
    if setup == Setup::Retention {
        for queue in &queues {
            create_retaining(options, &broker, queue)?;
        }
    }

    let settings = Settings::without_probes(&options.broker, &options.dir, &[]);
    let times = Times {
        warm_up: 2.0,
        measured: options.seconds.into(),
        cooldown: 0.0,
    };
    // Otherwise the files of the previous setup would be written back during this measurement.
    rustix::fs::sync();

    let mut row = Row::new(round as u32 + 1, case.name, OURS);
    slot::load_running(&settings, &broker, &queues, case, None, &times, &mut row)?;
    if let Some(why) = &row.void {
        return Err(format!("{setup:?} has failed the checks: {why}").into());
    }
    Ok(row)
}

fn create_retaining(options: &Options, broker: &Running, queue: &str) -> Result<()> {
    let http = broker.http().ok_or("the broker has no management API")?;
    let mut command = Command::new(&options.broker);
    command.args(["queue", "create", queue, "--retain=24h", "--url", http]);

    text(&mut command)?;
    Ok(())
}
