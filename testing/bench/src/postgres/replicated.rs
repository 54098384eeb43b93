//! Three copies of each message: PostgreSQL with two replicas, beside RabbitMQ's quorum queues on three nodes.

use super::{Options, Result, case, store_arguments};
use crate::row::Row;
use crate::scenario::{Case, PIPE_1K, Times};
use crate::stats::{self, print_target, report};
use crate::summary;
use crate::system::{BASELINE, OURS, System};
use packhorse_postgres::Postgres;
use std::path::Path;

const RABBITMQ: &str = "rabbitmq";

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
        rows.push(rabbitmq(options, generator, case)?);
    }
    Ok(rows)
}

fn packhorse(
    options: &Options,
    generator: &Path,
    case: &Case,
    system_on: impl Fn(&Postgres) -> System,
) -> Result<Row> {
    let primary = options.server()?;
    primary.query("GRANT pg_read_all_stats TO packhorse");
    let replicas = [primary.replica(), primary.replica()];
    primary.set("synchronous_standby_names", "ANY 1 (*)");
    primary.until("SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state = 'quorum'");

    if let Some(mib) = options.recycled_wal {
        recycle_wal(&primary, &replicas, mib);
    }
    rustix::fs::sync();

    options.measure(
        generator,
        &system_on(&primary),
        &[pid(&primary)?, pid(&replicas[0])?, pid(&replicas[1])?],
        case,
        &Times {
            warm_up: options.seconds,
            ..options.times()
        },
    )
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

/// The clients use the third node, where they also declare the queues, so that it leads them.
fn rabbitmq(options: &Options, generator: &Path, case: &Case) -> Result<Row> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers/rabbitmq");
    let node = |settings| System::Peer {
        script: script.clone(),
        name: RABBITMQ.into(),
        settings,
    };
    let dirs = [
        tempfile::tempdir_in(&options.dir)?,
        tempfile::tempdir_in(&options.dir)?,
    ];
    let (first, _) = node(Vec::new()).start(dirs[0].path(), &[])?;
    let (_, port) = first
        .amqp
        .rsplit_once(':')
        .ok_or("the address of RabbitMQ has no port")?;
    let joining = node(vec![("RABBITMQ_JOIN", port.into())]);
    let (second, _) = joining.start(dirs[1].path(), &[])?;
    options.measure(
        generator,
        &joining,
        &[first.pid, second.pid],
        case,
        &Times {
            warm_up: options.seconds,
            ..options.times()
        },
    )
}
