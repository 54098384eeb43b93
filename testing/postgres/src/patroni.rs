//! The machines of `docs/operations/patroni.md`, which run that page's commands. Each has its own loopback address.

use crate::sandbox::{Sandbox, find};
use packhorse_test_support::ReservedPort;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const GUIDE: &str = include_str!("../../../docs/operations/patroni.md");
const PORTS: [u16; 6] = [2379, 2380, 5432, 8008, 5672, 8672];

/// Machines 0 to 2 are the first site. All servers end when this is dropped.
pub struct Patroni {
    machines: [(Sandbox, Vec<Child>); 4],
    ports: [ReservedPort; 6],
    path: Vec<PathBuf>,
}

fn block(heading: &str) -> &'static str {
    let (_, section) = GUIDE
        .split_once(&format!("## {heading}\n"))
        .expect("the guide has the heading");
    section
        .split("```")
        .nth(1)
        .and_then(|block| block.strip_prefix("sh"))
        .expect("the section has commands")
}

impl Patroni {
    /// The machine of the recovery site.
    pub const RECOVERY: usize = 3;

    /// Sets up the first site without its brokers. Returns `None` if a program is missing, except in CI.
    pub fn start(packhorse: &Path) -> Option<Patroni> {
        let mut path = ["initdb", "patroni", "etcd", "paste"]
            .into_iter()
            .map(find)
            .collect::<Option<Vec<_>>>()?;
        path.insert(0, std::path::absolute(packhorse).unwrap().parent()?.into());

        let machines = std::array::from_fn(|_| (Sandbox::new(crate::TEMP.as_ref()), Vec::new()));
        let mut site = Patroni {
            machines,
            ports: PORTS.map(|_| ReservedPort::any()),
            path,
        };
        for machine in 0..3 {
            site.boot(machine);
        }

        site.await_leader();
        site.run(0, "Create the store");
        Some(site)
    }

    fn host(&self, machine: usize) -> String {
        let [high, low] = self.ports[0].address().port().to_be_bytes();
        format!("127.{high}.{low}.{}", machine + 1)
    }

    /// Returns a shell with the guide's variables. The guide's addresses and ports stand for private ones.
    fn shell(&self, machine: usize, commands: &str) -> Command {
        let own = if machine == Patroni::RECOVERY {
            block("Describe a recovery site")
        } else {
            "ME=$HOST"
        };
        let mut script = [block("Describe the site"), own, commands].join("\n");
        for index in 0..4 {
            script = script.replace(&format!("10.0.0.{}", index + 1), &self.host(index));
        }
        let sandbox = &self.machines[machine].0;

        // The database's user may be unable to reach the broker's binary.
        let mut shell = if commands.contains("packhorse ") {
            Command::new("/bin/bash")
        } else {
            sandbox.command("/bin/bash")
        };
        shell
            .current_dir(sandbox.path())
            .env_clear()
            .env("HOME", sandbox.path())
            .env("HOST", self.host(machine));
        for (port, free) in PORTS.iter().zip(&self.ports) {
            script = script.replace(&port.to_string(), &format!("${{PORT_{port}}}"));
            shell.env(format!("PORT_{port}"), free.address().port().to_string());
        }

        shell
            .env("PATH", std::env::join_paths(&self.path).unwrap())
            .args(["-ec", &script])
            .stdin(Stdio::null());
        shell
    }

    /// Returns what `commands` print, if they succeed.
    pub fn output(&self, machine: usize, commands: &str) -> Option<String> {
        let output = self
            .shell(machine, commands)
            .stderr(self.log_file(machine))
            .output()
            .unwrap();
        if !output.status.success() {
            return None;
        }
        Some(String::from_utf8_lossy(&output.stdout).trim().into())
    }

    /// Runs the commands under a heading of the guide.
    pub fn run(&self, machine: usize, heading: &str) {
        assert!(
            self.output(machine, block(heading)).is_some(),
            "{heading}\n{}",
            self.machines[machine].0.log()
        );
    }

    /// Starts the server under a heading of the guide.
    pub fn spawn(&mut self, machine: usize, heading: &str) {
        let mut shell = self.shell(machine, block(heading));
        let child = shell
            .stdout(self.log_file(machine))
            .stderr(self.log_file(machine))
            .process_group(0)
            .spawn();
        self.machines[machine].1.push(child.unwrap());
    }

    fn log_file(&self, machine: usize) -> File {
        File::options()
            .create(true)
            .append(true)
            .open(self.machines[machine].0.path().join("log"))
            .unwrap()
    }

    /// Waits until `commands` succeed, and returns what they print.
    pub fn until(&self, machine: usize, commands: &str) -> String {
        let mut printed = None;
        self.machines[machine].0.until(commands, || {
            printed = self.output(machine, &format!("trap 'sleep 0.3' ERR\n{commands}"));
            printed.is_some()
        });
        printed.expect("the wait has ended")
    }

    /// Starts etcd and Patroni.
    pub fn boot(&mut self, machine: usize) {
        self.spawn(machine, "Start etcd");
        self.spawn(machine, "Start Patroni");
    }

    /// Stops PostgreSQL without a checkpoint, if it is running.
    pub fn crash_database(&self, machine: usize) {
        self.output(machine, "pg_ctl stop --pgdata data --mode immediate");
    }

    /// Kills everything on a machine.
    pub fn lose(&mut self, machine: usize) {
        for mut server in self.machines[machine].1.drain(..) {
            let _ = kill_process_group(Pid::from_child(&server), Signal::KILL);
            let _ = server.wait();
        }
        self.crash_database(machine);
    }

    /// Waits until the first site's leader has both replicas and one of them can be promoted. Returns its machine.
    pub fn await_leader(&self) -> usize {
        let leader = self.until(
            0,
            r#"PGPASSWORD=$DB_PASSWORD psql -At "postgres://postgres@$(each @:5432)/postgres?target_session_attrs=read-write" -c "
                SELECT inet_server_addr() FROM pg_stat_replication WHERE state = 'streaming' AND application_name ~ '_[123]$'
                HAVING count(*) = 2 AND current_setting('synchronous_standby_names') ~ 'db_'" | grep ."#,
        );
        self.until(
            0,
            &format!(
                "{} | grep 'Sync Standby'",
                block("Check the database").trim()
            ),
        );
        (0..3)
            .find(|machine| self.host(*machine) == leader)
            .expect("the leader is one of the machines")
    }
}

impl Drop for Patroni {
    fn drop(&mut self) {
        for machine in 0..self.machines.len() {
            self.lose(machine);
        }
    }
}
