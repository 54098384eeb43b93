//! Runs work that only computes on the CPU time that the tests of real processes leave unused.
//!
//! A complete run starts such work early, and one of its last steps collects the result.

use super::Context;
use crate::command::{self, Finished};
use std::path::Path;
use std::process::Command;
use std::thread::{self, JoinHandle};

/// Commands that run one after another, and whose results do not depend on their speed.
pub(super) struct BackgroundCommands {
    /// Also names the logs.
    pub(super) name: &'static str,
    pub(super) commands: fn(&mut Context) -> Result<Vec<Command>, String>,
}

pub(super) type Running = JoinHandle<Result<Vec<Finished>, String>>;

impl BackgroundCommands {
    /// Starts the commands at the lowest priority.
    pub(super) fn start(&self, context: &mut Context) -> Result<(), String> {
        let commands = (self.commands)(context)?;
        let commands = commands.into_iter().map(at_lowest_priority).collect();

        let name = self.name;
        let logs = context.logs.clone();
        let running = thread::spawn(move || run_all(name, commands, &logs));
        context.background.insert(name, running);
        Ok(())
    }

    /// Waits for the commands, or runs them now if they were not started.
    pub(super) fn finish(&self, context: &mut Context) -> Result<Vec<Finished>, String> {
        match context.background.remove(self.name) {
            Some(running) => running.join().expect("running a command does not panic"),
            None => run_all(self.name, (self.commands)(context)?, &context.logs),
        }
    }
}

fn run_all(name: &str, commands: Vec<Command>, logs: &Path) -> Result<Vec<Finished>, String> {
    let mut results = Vec::new();
    for (index, mut command) in commands.into_iter().enumerate() {
        let log = format!("{name}-{}", index + 1);
        results.push(command::run(&mut command, logs, &log)?);
    }
    Ok(results)
}

/// Wraps the command in `nice`, if that is installed.
fn at_lowest_priority(original: Command) -> Command {
    if !command::is_installed("nice") {
        return original;
    }

    let mut nice = Command::new("nice");
    nice.args(["-n", "19"])
        .arg(original.get_program())
        .args(original.get_args());

    if let Some(folder) = original.get_current_dir() {
        nice.current_dir(folder);
    }
    for (name, value) in original.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    nice
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Metadata;

    const FAILING: BackgroundCommands = BackgroundCommands {
        name: "failing",
        commands: |_| {
            let mut shell = Command::new("sh");
            shell
                .args(["-c", "echo $WORD $HOME $(pwd); exit 3"])
                .env("WORD", "set")
                .env_remove("HOME")
                .current_dir("/");
            Ok(vec![shell, Command::new("true")])
        },
    };

    #[test]
    fn an_early_start_does_not_change_the_results() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let metadata = Metadata {
            packages: Vec::new(),
            target: folder.path().into(),
        };
        let mut context = Context::new(folder.path().into(), metadata, Vec::new());

        for starts_early in [false, true] {
            if starts_early {
                FAILING.start(&mut context).expect("it starts");
            }
            let results = FAILING.finish(&mut context).expect("it runs");

            assert_eq!(results[0].output, "set /\n");
            assert!(!results[0].ok);
            assert!(results[1].ok);
        }
    }
}
