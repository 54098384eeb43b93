//! The rates of a set beside other ways to keep several copies, in interleaved rounds on fresh data.

use super::{Options, Result, start_set};
use crate::postgres::ReplicatedPostgres;
use crate::rabbitmq::{self, RABBITMQ, RabbitCluster};
use crate::replica_set::follower_of;
use crate::report::cell;
use crate::row::Row;
use crate::run::Order;
use crate::scenario::{self, Case, PIPE_1K, Times};
use crate::slot::{self, Settings};
use crate::stats::{self, Range, print_target};
use crate::system::{FOLLOWER, ON_POSTGRES, OURS, Running};
use crate::{monotonic_ns, proton, summary};
use std::path::Path;

pub(super) struct Target {
    pub(super) case: &'static str,
    /// The least ratio to RabbitMQ's rate.
    ratio: f64,
    /// Whether the 99.9th percentile of the confirm latency must be below RabbitMQ's.
    compares_latency: bool,
}

pub(super) const TARGETS: [Target; 3] = [
    Target {
        case: "B1",
        ratio: 1.3,
        compares_latency: false,
    },
    Target {
        case: PIPE_1K,
        ratio: 8.0,
        compares_latency: false,
    },
    Target {
        case: "B3",
        ratio: 6.0,
        compares_latency: true,
    },
];

/// The least ratio of the rate through a follower to that at the leader.
const FOLLOWER_RATIO: f64 = 0.7;
/// PostgreSQL starts as after earlier load, because commits on a new server wait for new log files.
const RECYCLED_WAL_MIB: u32 = 256;

/// What the clients connect to.
#[derive(Clone, Copy, PartialEq)]
enum Setup {
    Leader,
    Follower,
    RabbitMq,
    Postgres,
}

impl Setup {
    fn name(self) -> &'static str {
        match self {
            Setup::Leader => OURS,
            Setup::Follower => FOLLOWER,
            Setup::RabbitMq => RABBITMQ,
            Setup::Postgres => ON_POSTGRES,
        }
    }
}

pub(super) fn beside_rabbitmq(options: &Options) -> Result<()> {
    println!("\nRates of three members, at the leader ({OURS}) and through a {FOLLOWER}");
    let mut setups = vec![Setup::Leader, Setup::Follower];
    if !options.no_rabbitmq {
        setups.push(Setup::RabbitMq);
    }

    for target in TARGETS {
        let case = target.case;
        if !options.cases.is_empty() && !options.cases.iter().any(|wanted| wanted == case) {
            continue;
        }

        let rows = compare(options, case, &setups)?;
        if !options.no_rabbitmq {
            judge_beside_rabbitmq(&rows, &target);
        }

        let relayed = stats::ratio(&rows, case, "per_second", FOLLOWER, OURS);
        let wanted = format!("through a follower at least {FOLLOWER_RATIO} of the leader's rate");
        judge(&wanted, relayed, |ratio| ratio >= FOLLOWER_RATIO);
    }
    Ok(())
}

fn judge_beside_rabbitmq(rows: &[Row], target: &Target) {
    let rate = stats::ratio(rows, target.case, "per_second", OURS, RABBITMQ);
    let wanted = format!("at least {} times RabbitMQ's rate", target.ratio);
    judge(&wanted, rate, |ratio| ratio >= target.ratio);

    if target.compares_latency {
        let latency = stats::ratio(rows, target.case, "confirm_p99_9_us", OURS, RABBITMQ);
        judge("a lower p99.9 than RabbitMQ", latency, |ratio| ratio < 1.0);
    }
}

pub(super) fn beside_postgres(options: &Options) -> Result<()> {
    println!("\nThree members beside Packhorse on PostgreSQL with one synchronous standby");
    let rows = compare(options, PIPE_1K, &[Setup::Leader, Setup::Postgres])?;

    let rate = stats::ratio(&rows, PIPE_1K, "per_second", OURS, ON_POSTGRES);
    judge("faster than on PostgreSQL", rate, |ratio| ratio > 1.0);
    Ok(())
}

fn judge(wanted: &str, ratios: Option<Range>, is_met: impl Fn(f64) -> bool) {
    let target = format!("{wanted}, measured ratio {}", cell(ratios, 2));
    print_target(&target, ratios.is_some_and(|range| is_met(range.median)));
}

/// Measures a case with each setup in each round, and prints the summary.
fn compare(options: &Options, case: &str, setups: &[Setup]) -> Result<Vec<Row>> {
    let scratch = tempfile::tempdir_in(&options.dir)?;
    let mut generator = options.broker.clone();
    let mut client = "packhorse bench";
    if options.proton {
        generator = proton::build(scratch.path())?;
        client = "Qpid Proton C";
    }

    let case = &scenario::case(case);
    println!("\n{}: {}; client: {client}", case.name, case.what);

    let mut rows = Vec::new();
    let mut order = Order::new(monotonic_ns());
    for round in 1..=options.rounds {
        let measurement = Measurement {
            options,
            generator: &generator,
            case,
            round,
        };

        let mut turn = setups.to_vec();
        order.arrange(&mut turn, round);
        for setup in turn {
            let row = measurement.take(setup)?;
            println!("{}", row.line());
            if setup != Setup::RabbitMq && row.void.is_some() {
                return Err(format!("Packhorse has failed the checks of {}", case.name).into());
            }
            rows.push(row);
        }
    }

    let names = Vec::from_iter(setups.iter().map(|setup| setup.name()));
    print!("{}", summary::render(&rows, case.name, &names));
    Ok(rows)
}

struct Measurement<'a> {
    options: &'a Options,
    generator: &'a Path,
    case: &'a Case,
    round: u32,
}

impl Measurement<'_> {
    fn take(&self, setup: Setup) -> Result<Row> {
        let options = self.options;
        match setup {
            Setup::Leader | Setup::Follower => {
                let set = start_set(options)?;
                let mut member = set.await_healthy()?;
                if setup == Setup::Follower {
                    member = follower_of(member);
                }
                self.load_node(setup, &set.members, member)
            }
            Setup::RabbitMq => {
                let cluster = RabbitCluster::start(&options.dir)?;
                self.load_node(setup, &cluster.nodes, rabbitmq::LEADER)
            }
            Setup::Postgres => {
                let database = ReplicatedPostgres::start(&options.dir, 1, Some(RECYCLED_WAL_MIB))?;
                let dir = tempfile::tempdir_in(&options.dir)?;
                let system = database.packhorse(&options.broker);
                let (broker, _) = system.start(dir.path(), &[])?;
                self.load(setup, &broker, &database.pids()?)
            }
        }
    }

    /// Connects the clients to one of `nodes`.
    fn load_node(&self, setup: Setup, nodes: &[Running], index: usize) -> Result<Row> {
        let mut other_servers = Vec::from_iter(nodes.iter().map(|node| node.pid));
        other_servers.remove(index);
        self.load(setup, &nodes[index], &other_servers)
    }

    fn load(&self, setup: Setup, broker: &Running, other_servers: &[u32]) -> Result<Row> {
        let settings = Settings::without_probes(self.generator, &self.options.dir, other_servers);
        let times = Times {
            warm_up: self.options.seconds.into(),
            measured: self.options.seconds.into(),
            cooldown: 0.0,
        };

        let case = self.case;
        let addresses = broker.declare(&case.queue_names(), &[])?;
        // Otherwise the files of the previous setup would be written back during this measurement.
        rustix::fs::sync();

        let mut row = Row::new(self.round, case.name, setup.name());
        slot::load_running(&settings, broker, &addresses, case, None, &times, &mut row)?;
        Ok(row)
    }
}
