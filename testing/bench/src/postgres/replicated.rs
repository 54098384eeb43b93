//! Three copies of each message: PostgreSQL with two replicas, beside RabbitMQ's quorum queues on three nodes.

use super::{Options, Result, case, start_server, store_arguments};
use crate::rabbitmq::{self, RABBITMQ, RabbitCluster};
use crate::row::Row;
use crate::scenario::{Case, PIPE_1K, Times};
use crate::slot::{self, Settings};
use crate::stats::{self, print_target, report};
use crate::summary;
use crate::system::{BASELINE, OURS, System};
use packhorse_postgres::Postgres;
use std::path::Path;

/// Each case with its least ratio to RabbitMQ.
const TARGETS: [(&str, f64); 3] = [("B1", 1.3), (PIPE_1K, 3.0), ("B3", 5.0)];

pub(super) fn run(options: &Options) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let generator = crate::proton::build(scratch.path())?;

    for (name, target) in TARGETS.into_iter().filter(|(name, _)| options.wants(name)) {
        let case = case(name);
        println!("\n{name}: {}", case.what);

        let mut rows = Vec::new();
        for round in 1..=options.rounds {
            for mut row in measure_round(options, &generator, &case)? {
                row.round = round;
                println!("{}", row.line());
                rows.push(row);
            }
        }

        print!(
            "{}",
            summary::render(&rows, name, &[OURS, BASELINE, RABBITMQ])
        );
        print_targets(&rows, &case, target);
    }
    Ok(())
}

fn print_targets(rows: &[Row], case: &Case, least_ratio: f64) {
    if let Some(ratio) = stats::ratio(rows, case.name, "per_second", OURS, RABBITMQ) {
        let target = format!("at least {least_ratio} times RabbitMQ's rate");
        print_target(&target, ratio.median >= least_ratio);
    }

    if !case.drain_after {
        let shares = rows
            .iter()
            .filter(|row| row.system == OURS)
            .filter_map(|row| Some(row.get("per_second")? / row.get("confirmed_per_second")?));
        let share = report("received / confirmed", shares);
        print_target("at least 0.95", share >= 0.95);
    }
}

/// Measures each system once.
fn measure_round(options: &Options, generator: &Path, case: &Case) -> Result<Vec<Row>> {
    let ours = |server: &Postgres| options.packhorse(server);
    let mut rows = vec![packhorse(options, generator, case, ours)?];

    if let Some(binary) = &options.baseline {
        let baseline = |server: &Postgres| System::Baseline {
            binary: binary.clone(),
            arguments: store_arguments(server),
        };
        rows.push(packhorse(options, generator, case, baseline)?);
    }
    if !options.no_rabbitmq {
        rows.push(measure_rabbitmq(options, generator, case)?);
    }
    Ok(rows)
}

fn packhorse(
    options: &Options,
    generator: &Path,
    case: &Case,
    system_on: impl Fn(&Postgres) -> System,
) -> Result<Row> {
    let database = ReplicatedPostgres::start(&options.dir, 2, options.recycled_wal)?;
    let system = system_on(&database.primary);
    options.measure(generator, &system, &database.pids()?, case, &times(options))
}

fn times(options: &Options) -> Times {
    Times {
        warm_up: options.seconds,
        ..options.times()
    }
}

/// A primary whose commits wait for one of its replicas.
pub(crate) struct ReplicatedPostgres {
    /// Declared first, so that they stop before the primary.
    replicas: Vec<Postgres>,
    primary: Postgres,
}

impl ReplicatedPostgres {
    pub(crate) fn start(
        dir: &Path,
        replica_count: usize,
        recycled_wal_mib: Option<u32>,
    ) -> Result<ReplicatedPostgres> {
        let primary = start_server(dir)?;
        primary.query("GRANT pg_read_all_stats TO packhorse");

        let replicas = Vec::from_iter((0..replica_count).map(|_| primary.replica()));
        primary.set("synchronous_standby_names", "ANY 1 (*)");
        primary.until(&format!(
            "SELECT count(*) = {replica_count} FROM pg_stat_replication WHERE sync_state = 'quorum'"
        ));

        if let Some(mib) = recycled_wal_mib {
            recycle_wal(&primary, &replicas, mib);
        }
        rustix::fs::sync();
        Ok(ReplicatedPostgres { replicas, primary })
    }

    /// Returns a broker that uses the primary as its store.
    pub(crate) fn packhorse(&self, binary: &Path) -> System {
        System::Ours {
            binary: binary.into(),
            arguments: store_arguments(&self.primary),
        }
    }

    /// Returns the process id of each server.
    pub(crate) fn pids(&self) -> Result<Vec<u32>> {
        self.replicas
            .iter()
            .chain([&self.primary])
            .map(pid)
            .collect()
    }
}

/// Writes `mib` of log and lets a checkpoint recycle its files, so that commits need not wait for
/// new files to be filled with zeros.
fn recycle_wal(primary: &Postgres, replicas: &[Postgres], mib: u32) {
    primary.query(&format!(
        "SELECT pg_logical_emit_message(true, 'filler', repeat('x', 1 << 20))
         FROM generate_series(1, {mib})"
    ));

    // A replication slot keeps the files until its replica has them.
    await_replay(primary);
    primary.query("CHECKPOINT");

    // A replica can only repeat a checkpoint that it has replayed.
    await_replay(primary);
    for replica in replicas {
        replica.query("CHECKPOINT");
    }
}

fn await_replay(primary: &Postgres) {
    primary.until("SELECT min(replay_lsn) >= pg_current_wal_flush_lsn() FROM pg_stat_replication");
}

/// Returns the id of the parent of all the server's processes.
fn pid(server: &Postgres) -> Result<u32> {
    let lines = server.query("SELECT pg_read_file('postmaster.pid')");
    Ok(lines[0].parse()?)
}

fn measure_rabbitmq(options: &Options, generator: &Path, case: &Case) -> Result<Row> {
    let cluster = RabbitCluster::start(&options.dir)?;
    let leader = &cluster.nodes[rabbitmq::LEADER];
    let addresses = leader.declare(&case.queue_names(), &[])?;

    let mut other_servers = Vec::from_iter(cluster.nodes.iter().map(|node| node.pid));
    other_servers.remove(rabbitmq::LEADER);
    let settings = Settings::without_probes(generator, &options.dir, &other_servers);

    let times = times(options);
    let mut row = Row::new(0, case.name, RABBITMQ);
    slot::load_running(&settings, leader, &addresses, case, None, &times, &mut row)?;
    match row.void {
        Some(why) => Err(format!("{RABBITMQ} in {}: {why}", case.name).into()),
        None => Ok(row),
    }
}
