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
    let load = |broker: &Running, role| -> Result<()> {
        let arguments = [
            format!("--role={role}"),
            format!("--count={messages}"),
            "--size=1024".into(),
        ];
        let ended = Load::at_once(&options.broker, broker, &queues, &arguments)?;
        if ended.violated {
            Err(format!("the {role} found violations: {}", ended.figures).into())
        } else {
            Ok(())
        }
    };
    load(&holder, "producer")?;

    let addresses = site
        .ports
        .each_ref()
        .map(|ports| ports.each_ref().map(ReservedPort::address));
    let mut measure = |label: &str, binary: &Path, signal, clients: &Clients| -> Result<Vec<f64>> {
        let rounds =
            (0..options.rounds).map(|_| site.replace(binary, &mut holder, signal, clients));
        let rounds = rounds.collect::<Result<Vec<_>>>()?;
        let column = |(at, name)| {
            report(
                &format!("{label}, seconds: {name}"),
                rounds.iter().map(|round: &Vec<f64>| round[at]),
            )
        };
        Ok((0..)
            .zip(NAMES.into_iter().chain(["ready"]))
            .map(column)
            .collect())
    };

    let clients = Clients::start(addresses, false)?;
    let baseline = options
        .baseline
        .as_ref()
        .map(|old| measure("baseline, SIGKILL", old, Signal::KILL, &clients))
        .transpose()?;
    measure("SIGTERM", &options.broker, Signal::TERM, &clients)?;

    let killed = measure("SIGKILL", &options.broker, Signal::KILL, &clients)?;
    for ((name, now), before) in NAMES.iter().zip(killed).zip(baseline.unwrap_or_default()) {
        print_target(
            &format!(
                "{name} in a fifth of the baseline's time, measured {:.2}",
                now / before
            ),
            now <= before / 5.0,
        );
    }

    drop(clients);
    let paused = measure(
        "SIGSTOP",
        &options.broker,
        Signal::STOP,
        &Clients::start(addresses, true)?,
    )?;
    print_target(
        "all within twice the lease",
        paused.iter().all(|seconds| *seconds <= 2.0 * LEASE_S),
    );

    report(
        "peak MiB of the last holder",
        [usage::memory_mib(&[holder.pid], "VmHWM:")],
    );
    let started = Instant::now();
    load(&holder, "consumer")?;
    report(
        "messages/s read back and verified",
        [messages as f64 / started.elapsed().as_secs_f64()],
    );
    Ok(())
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
