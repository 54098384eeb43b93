//! Runs the guides that start their own brokers. Each port of a page stands for a free one.

use crate::common::{Broker, packhorse};
use crate::manual::{Block, blocks, plain, words};
use packhorse_test_support::pause;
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
    /// From `:PORT` on the page to the actual one.
    ports: BTreeMap<String, String>,
}

fn split_port(word: &str) -> (&str, &str) {
    word.split_at(word.rfind(':').unwrap_or(word.len()))
}

impl Shell<'_> {
    fn translate(&self, word: &str) -> String {
        let (host, port) = split_port(word);
        self.ports
            .get(port)
            .map_or(word.into(), |actual| format!("{host}{actual}"))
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
        let port =
            |flag| words[words.iter().position(|word| *word == flag).unwrap() + 1].to_string();
        self.ports
            .extend(["--listen", "--http"].map(|flag| (port(flag), ":0".into())));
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

    /// Returns the standard output of a line, which must succeed.
    fn run(&mut self, line: &str) -> String {
        let words = words(line.split("; wait ").next().unwrap());
        match &words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["export", assignment] => {
                let (name, value) = assignment.split_once('=').unwrap();
                self.environment.insert(name.into(), self.translate(value));
            }
            // `serve` has waited already.
            ["until", "packhorse", "queue", "list", ..] => {}
            ["kill", names @ ..] => {
                for broker in names.iter().map(|name| self.brokers.remove(*name).unwrap()) {
                    broker.signal(Signal::TERM);
                    assert_eq!(broker.wait(), Some(0));
                }
            }
            ["packhorse", words @ .., "2>", _, "&", variable] => {
                self.serve(variable.trim_end_matches("=$!"), words)
            }
            [tool @ ("cp" | "rm"), words @ ..] => {
                assert!(
                    Command::new(tool)
                        .args(words)
                        .current_dir(self.dir)
                        .status()
                        .unwrap()
                        .success(),
                    "{line}"
                );
            }
            ["packhorse", words @ .., "||", "echo", text] => {
                let output = self.command(words).output().unwrap();
                let code = output
                    .status
                    .code()
                    .filter(|code| *code != 0)
                    .expect("the command fails");
                return String::from_utf8(output.stdout).unwrap()
                    + &text.replace("$?", &code.to_string());
            }
            ["packhorse", words @ ..] => {
                let output = self.command(words).output().unwrap();
                assert!(output.status.success(), "{line}: {output:?}");
                return String::from_utf8(output.stdout).unwrap();
            }
            _ => panic!("the test cannot run this line: {line}"),
        }
        String::new()
    }
}

fn walk(page: &str) {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Shell {
        dir: dir.path(),
        environment: [].into(),
        brokers: [].into(),
        ports: [].into(),
    };
    let (mut printed, mut last) = (Vec::new(), String::new());
    for block in blocks(page) {
        match block {
            Block::Typed(mut lines) => {
                printed = lines.iter().map(|line| shell.run(line)).collect();
                last = lines.pop().unwrap();
            }
            Block::Printed(text) => {
                let expected = plain(
                    &text
                        .split(' ')
                        .map(|word| shell.translate(word))
                        .collect::<Vec<_>>()
                        .join(" "),
                );
                // A consumer can get a message before the source has counted its confirm.
                let (is_report, started) = (
                    last.contains(" list") || last.contains(" status"),
                    Instant::now(),
                );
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
        !shell.ports.is_empty() && shell.brokers.is_empty(),
        "the page must start and stop its brokers"
    );
    for rest in page.split("```toml\n").skip(1) {
        std::fs::write(
            dir.path().join("example.toml"),
            rest.split("```").next().unwrap(),
        )
        .unwrap();
        shell.run("packhorse config check example.toml");
    }
}

#[test]
fn the_bridge_guide_works() {
    walk(include_str!("../../../../docs/operations/bridges.md"));
}

#[test]
fn the_cluster_guide_works() {
    walk(include_str!("../../../../docs/operations/cluster.md"));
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
