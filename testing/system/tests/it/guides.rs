//! Runs the guides that start their own brokers. Each port of a page stands for a free one.

use crate::common::{Broker, packhorse, succeed};
use crate::manual::{Block, blocks, plain, words};
use packhorse_test_support::{BrokerProcess, HANG_TIMEOUT, Log, ReservedPort, pause, until};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

struct Shell<'d> {
    dir: &'d Path,
    environment: BTreeMap<String, String>,
    /// By the name of the variable that holds the process id.
    brokers: BTreeMap<String, Broker>,
    /// The members of a replica set, by the same names. None is ready before all have started.
    members: BTreeMap<String, BrokerProcess>,
    /// From `$members` to its value, with the actual ports.
    variables: BTreeMap<String, String>,
    /// From `:PORT` on the page to the actual one.
    ports: BTreeMap<String, String>,
    reserved_ports: Vec<ReservedPort>,
}

fn split_port(word: &str) -> (&str, &str) {
    word.split_at(word.rfind(':').unwrap_or(word.len()))
}

impl Shell<'_> {
    fn translate(&self, word: &str) -> String {
        if let Some(value) = self.variables.get(word) {
            return value.clone();
        }

        if word.contains(',') {
            let addresses = word.split(',').map(|address| self.translate(address));
            return Vec::from_iter(addresses).join(",");
        }

        let (host, port) = split_port(word);
        match self.ports.get(port) {
            Some(actual) => format!("{host}{actual}"),
            None => word.into(),
        }
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = packhorse();
        command
            .current_dir(self.dir)
            .envs(&self.environment)
            .args(words.iter().map(|word| self.translate(word)));
        command
    }

    fn serve(&mut self, name: &str, words: &[&str]) {
        let port = |flag| {
            let index = words.iter().position(|word| *word == flag).unwrap();
            words[index + 1].to_string()
        };
        for flag in ["--listen", "--http"] {
            self.ports.insert(port(flag), ":0".into());
        }

        let ready_file = self.dir.join(format!("{name}.json"));
        let broker = Broker::spawn(
            self.command(words).arg("--ready-file").arg(&ready_file),
            &ready_file,
        );

        for (flag, address) in [("--listen", broker.amqp()), ("--http", broker.http())] {
            self.ports.insert(port(flag), split_port(&address).1.into());
        }
        self.brokers.insert(format!("${name}"), broker);
    }

    /// Chooses the actual port for an address of the page that must be known in advance.
    fn reserve_port(&mut self, address: &str) {
        let reserved = ReservedPort::any();
        let actual = format!(":{}", reserved.address().port());
        self.ports.insert(split_port(address).1.into(), actual);
        self.reserved_ports.push(reserved);
    }

    fn define_members(&mut self, list: &str) {
        let mut members = Vec::new();
        for member in list.split(',') {
            self.reserve_port(member);
            members.push(self.translate(member));
        }
        self.variables.insert("$members".into(), members.join(","));
    }

    /// Starts a member of a replica set, without waiting for it.
    fn start_member(&mut self, name: &str, words: &[&str]) {
        for pair in words.windows(2) {
            if let ["--listen" | "--http", address] = pair {
                self.reserve_port(address);
            }
        }

        // On a busy machine, the default timeouts could cause an election that the page does not expect.
        let mut command = self.command(words);
        command.arg("--set=replication.time_scale=2");
        let member = BrokerProcess::spawn(&mut command, Log::Inherit).unwrap();
        self.members.insert(format!("${name}"), member);
    }

    fn stop(&mut self, variable: &str) {
        if let Some(mut member) = self.members.remove(variable) {
            assert_eq!(member.stop(HANG_TIMEOUT).unwrap().code(), Some(0));
            return;
        }

        let broker = self.brokers.remove(variable).unwrap();
        broker.signal(Signal::TERM);
        assert_eq!(broker.wait(), Some(0));
    }

    /// Returns the standard output of a line, which must succeed.
    fn run(&mut self, line: &str) -> String {
        let words = words(line.split("; wait ").next().unwrap());
        match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["export", assignment] => {
                let (name, value) = assignment.split_once('=').unwrap();
                self.environment.insert(name.into(), self.translate(value));
            }
            [assignment] if assignment.starts_with("members=") => {
                self.define_members(&assignment["members=".len()..]);
            }
            // `serve` has waited already.
            ["until", "packhorse", "queue", "list", ..] if self.members.is_empty() => {}
            ["until", "packhorse", "queue", "list", "--url", url, ..] => {
                let mut list = self.command(&["queue", "list", "--url", url]);
                until(line, || list.output().unwrap().status.success());
            }
            ["kill", "-9", variable] => {
                let mut member = self.members.remove(*variable).unwrap();
                member.kill().unwrap();
            }
            ["kill", variables @ ..] => {
                for variable in variables {
                    self.stop(variable);
                }
            }
            ["packhorse", words @ .., "2>", _, "&", variable] => {
                let name = variable.trim_end_matches("=$!");
                if words.contains(&"--replicas") {
                    self.start_member(name, words);
                } else {
                    self.serve(name, words);
                }
            }
            [tool @ ("cp" | "rm"), words @ ..] => {
                succeed(Command::new(tool).args(words).current_dir(self.dir));
            }
            ["packhorse", words @ .., "||", "echo", text] => {
                let output = self.command(words).output().unwrap();
                let code = output.status.code().expect("the command exits");
                assert_ne!(code, 0, "{line} must fail");

                let printed = String::from_utf8(output.stdout).unwrap();
                return printed + &text.replace("$?", &code.to_string());
            }
            ["packhorse", words @ ..] => return succeed(&mut self.command(words)),
            _ => panic!("the test cannot run this line: {line}"),
        }
        String::new()
    }
}

/// Runs the blocks of a page, and returns the output of the last one.
fn walk(page: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Shell {
        dir: dir.path(),
        environment: [].into(),
        brokers: [].into(),
        members: [].into(),
        variables: [].into(),
        ports: [].into(),
        reserved_ports: Vec::new(),
    };
    let mut printed = Vec::new();
    let mut last = String::new();

    for block in blocks(page) {
        match block {
            Block::Typed(mut lines) => {
                printed = lines.iter().map(|line| shell.run(line)).collect();
                last = lines.pop().unwrap();
            }
            Block::Printed(text) => {
                let words = text.split(' ').map(|word| shell.translate(word));
                let expected = plain(&Vec::from_iter(words).join(" "));

                // A consumer can get a message before the source has counted its confirm.
                let is_report = last.contains(" list") || last.contains(" status");
                let started = Instant::now();
                while is_report
                    && plain(&printed.concat()) != expected
                    && started.elapsed() < Duration::from_secs(50)
                {
                    pause(Duration::from_millis(50));
                    *printed.last_mut().unwrap() = shell.run(&last);
                }
                assert_eq!(plain(&printed.concat()), expected);
            }
        }
    }

    assert!(
        !shell.ports.is_empty() && shell.brokers.is_empty() && shell.members.is_empty(),
        "the page must start and stop its brokers"
    );

    // The files name other machines, so they need a secret that is not the example.
    let secret = shell.environment.get_mut("PACKHORSE_CLUSTER__SECRET");
    if let Some(secret) = secret {
        *secret = "a secret of the cluster".into();
    }
    for rest in page.split("```toml\n").skip(1) {
        let example = rest.split("```").next().unwrap();
        std::fs::write(dir.path().join("example.toml"), example).unwrap();
        shell.run("packhorse config check example.toml");
    }
    printed.concat()
}

#[test]
fn the_bridge_guide_works() {
    walk(include_str!("../../../../docs/operations/bridges.md"));
}

#[test]
fn the_cluster_guide_works() {
    walk(include_str!("../../../../docs/operations/cluster.md"));
}

/// The later sections need several machines.
#[test]
fn the_replica_set_guide_works() {
    let page = include_str!("../../../../docs/operations/replica-sets.md");
    let (_, rest) = page.split_once("\n## Try it\n").unwrap();
    let (section, _) = rest.split_once("\n## ").unwrap();

    let printed = walk(section);
    assert_eq!(printed.lines().last(), Some("hello"), "{printed}");
}

#[test]
fn the_guide_to_several_replica_sets_works() {
    let printed = walk(include_str!("../../../../docs/operations/joined-sets.md"));
    assert_eq!(printed.lines().last(), Some("two saddles"), "{printed}");
}

#[test]
fn the_migration_guide_works() {
    walk(include_str!(
        "../../../../docs/migration/moving-messages.md"
    ));
}

#[test]
fn the_backup_guide_works() {
    walk(include_str!("../../../../docs/operations/backups.md"));
}

#[test]
fn the_repair_guide_works() {
    walk(include_str!("../../../../docs/operations/repair.md"));
}
