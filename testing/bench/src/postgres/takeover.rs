//! The time from the end of a holder until its standby is ready with a backlog, and until clients work again.

use super::clients::{Clients, NAMES};
use super::{Options, Result};
use crate::load::Load;
use crate::stats::{print_target, report};
use crate::system::{Running, System};
use crate::usage;
use packhorse_postgres::{Postgres, ReservedPort};
use rustix::process::Signal;
use std::path::Path;
use std::time::Instant;

const LEASE_S: f64 = 10.0;

pub(super) fn run(options: &Options, messages: u64) -> Result<()> {
    println!("\nTake-over with {messages} messages of 1 KiB and the default lease of {LEASE_S} s");
    let ports = [(); 2].map(|()| [ReservedPort::any(), ReservedPort::any()]);
    let mut site = Site {
        server: options.server()?,
        dir: tempfile::tempdir_in(&options.dir)?,
        ports,
    };

    let first = site.process(options.baseline.as_ref().unwrap_or(&options.broker), 0);
    let (mut holder, queues) = first.start(site.dir.path(), &["backlog".into()])?;
    run_load(options, &holder, &queues, "producer", messages)?;

    measure_take_overs(options, &mut site, &mut holder)?;
    let peak_mib = usage::memory_mib(&[holder.pid], "VmHWM:");
    report("peak MiB of the last holder", [peak_mib]);

    let started = Instant::now();
    run_load(options, &holder, &queues, "consumer", messages)?;
    let rate = messages as f64 / started.elapsed().as_secs_f64();
    report("messages/s read back and verified", [rate]);
    Ok(())
}

/// Sends or receives the backlog, as `role` says.
fn run_load(
    options: &Options,
    broker: &Running,
    queues: &[String],
    role: &str,
    messages: u64,
) -> Result<()> {
    let arguments = [
        format!("--role={role}"),
        format!("--count={messages}"),
        "--size=1024".into(),
    ];
    let ended = Load::at_once(&options.broker, broker, queues, &arguments)?;

    if ended.violated {
        return Err(format!("the {role} found violations: {}", ended.figures).into());
    }
    Ok(())
}

/// Times the take-overs after the holder is stopped, killed and paused.
fn measure_take_overs(options: &Options, site: &mut Site, holder: &mut Running) -> Result<()> {
    let addresses = site
        .ports
        .each_ref()
        .map(|ports| ports.each_ref().map(ReservedPort::address));
    let mut measure = |label: &str, binary: &Path, signal, clients: &Clients| -> Result<Vec<f64>> {
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            rounds.push(site.replace(binary, holder, signal, clients)?);
        }
        Ok(report_medians(label, &rounds))
    };

    let clients = Clients::start(addresses, false)?;
    let baseline = match &options.baseline {
        Some(old) => measure("baseline, SIGKILL", old, Signal::KILL, &clients)?,
        None => Vec::new(),
    };
    measure("SIGTERM", &options.broker, Signal::TERM, &clients)?;

    let killed = measure("SIGKILL", &options.broker, Signal::KILL, &clients)?;
    for ((name, now), before) in NAMES.iter().zip(killed).zip(baseline) {
        let ratio = now / before;
        let target = format!("{name} in a fifth of the baseline's time, measured {ratio:.2}");
        print_target(&target, now <= before / 5.0);
    }
    drop(clients);

    let clients = Clients::start(addresses, true)?;
    let paused = measure("SIGSTOP", &options.broker, Signal::STOP, &clients)?;
    drop(clients);
    let is_met = paused.iter().all(|seconds| *seconds <= 2.0 * LEASE_S);
    print_target("all within twice the lease", is_met);
    Ok(())
}

/// Prints and returns the median seconds until each client works again, and until the standby is ready.
fn report_medians(label: &str, rounds: &[Vec<f64>]) -> Vec<f64> {
    let mut medians = Vec::new();
    for (column, name) in NAMES.into_iter().chain(["ready"]).enumerate() {
        let seconds = rounds.iter().map(|round| round[column]);
        medians.push(report(&format!("{label}, seconds: {name}"), seconds));
    }
    medians
}

struct Site {
    server: Postgres,
    dir: tempfile::TempDir,
    /// The AMQP and OpenWire ports of the holder, then those of the standby.
    ports: [[ReservedPort; 2]; 2],
}

impl Site {
    fn process(&self, binary: &Path, index: usize) -> System {
        let [amqp, openwire] = self.ports[index]
            .each_ref()
            .map(|port| port.address().to_string());
        let arguments = [
            "--store",
            &self.server.url(),
            "--node",
            "bench",
            "--listen",
            &amqp,
            "--openwire",
            &openwire,
        ];
        System::Ours {
            binary: binary.into(),
            arguments: arguments.map(String::from).into(),
        }
    }

    /// Starts a standby and signals the holder. Returns the seconds until each client works, and until the standby was ready.
    fn replace(
        &mut self,
        binary: &Path,
        holder: &mut Running,
        signal: Signal,
        clients: &Clients,
    ) -> Result<Vec<f64>> {
        let system = self.process(binary, 1);
        let dir = tempfile::tempdir_in(&self.dir)?.keep();
        let before = self.server.query("SELECT now()").remove(0);
        let standby = std::thread::spawn(move || system.start(&dir, &[]));
        self.server.until(&format!(
            "SELECT count(*) > 0 FROM pg_stat_activity WHERE application_name LIKE 'packhorse standby%'
                AND backend_start BETWEEN '{before}' AND now() - interval '1 s'"
        ));

        let ended = Instant::now();
        holder.signal(signal)?;
        let (successor, _) = standby.join().expect("starting does not panic")?;
        let ready = Instant::now();
        let working = clients.await_round_trips();
        std::mem::replace(holder, successor).kill();
        self.ports.reverse();
        Ok(working?
            .into_iter()
            .chain([ready])
            .map(|at| (at - ended).as_secs_f64())
            .collect())
    }
}
