//! Three copies of each message: PostgreSQL with two replicas, beside RabbitMQ's quorum queues on three nodes.

use super::{Options, Result, case};
use crate::row::Row;
use crate::scenario::{Case, PIPE_1K, Times};
use crate::stats::{print_target, report};
use crate::system::System;
use std::path::Path;

/// Each case with its least ratio to RabbitMQ.
const TARGETS: [(&str, f64); 3] = [("B1", 1.3), (PIPE_1K, 3.0), ("B3", 5.0)];

pub(super) fn run(options: &Options) -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let generator = crate::proton::build(scratch.path())?;
    for (name, target) in TARGETS.into_iter().filter(|(name, _)| options.wants(name)) {
        let (case, mut ours, mut theirs) = (case(name), Vec::new(), Vec::new());
        println!("\n{name}: {}", case.what);
        for _ in 0..options.rounds {
            ours.push(packhorse(options, &generator, &case)?);
            theirs.extend(
                (!options.no_rabbitmq)
                    .then(|| rabbitmq(options, &generator, &case))
                    .transpose()?,
            );
        }
        let rate = |row: &Row| row.get("per_second").unwrap_or(0.0);
        report("Packhorse, messages/s", ours.iter().map(rate));
        if !case.drain_after {
            let shares = ours
                .iter()
                .filter_map(|row| Some(rate(row) / row.get("confirmed_per_second")?));
            print_target(
                "at least 0.95",
                report("received / confirmed", shares) >= 0.95,
            );
        }
        if !theirs.is_empty() {
            report("RabbitMQ, messages/s", theirs.iter().map(rate));
            let ratio = report(
                "ratio to RabbitMQ",
                ours.iter().zip(&theirs).map(|(a, b)| rate(a) / rate(b)),
            );
            print_target(&format!("at least {target}"), ratio >= target);
        }
    }
    Ok(())
}

fn packhorse(options: &Options, generator: &Path, case: &Case) -> Result<Row> {
    let primary = options.server()?;
    primary.query("GRANT pg_read_all_stats TO packhorse");
    let _replicas = [primary.replica(), primary.replica()];
    primary.set("synchronous_standby_names", "ANY 1 (*)");
    primary.until("SELECT count(*) = 2 FROM pg_stat_replication WHERE sync_state = 'quorum'");
    rustix::fs::sync();
    options.measure(
        generator,
        &options.packhorse(&primary),
        case,
        &Times {
            warm_up: options.seconds,
            ..options.times()
        },
    )
}

/// The clients use the third node, where they also declare the queues, so that it leads them.
fn rabbitmq(options: &Options, generator: &Path, case: &Case) -> Result<Row> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("peers/rabbitmq");
    let node = |settings| System::Peer {
        script: script.clone(),
        name: "rabbitmq".into(),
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
    let _second = joining.start(dirs[1].path(), &[])?;
    options.measure(
        generator,
        &joining,
        case,
        &Times {
            warm_up: options.seconds,
            ..options.times()
        },
    )
}
