//! Parses arguments and runs programs. A program's output goes to a log file, and to the screen if it fails.
//!
//! The caller decides what a failure means.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Most lines of a failed program's output that are printed; the log has all of them.
const SHOWN_LINES: usize = 400;

/// The result of a program that has ended.
#[derive(Debug)]
pub(crate) struct Finished {
    /// Whether it ended with 0.
    pub(crate) ok: bool,
    /// How it ended, for people.
    pub(crate) status: String,
    /// Standard output and standard error as they came.
    pub(crate) output: String,
    /// The file with its output.
    pub(crate) log: PathBuf,
}

impl Finished {
    /// Returns the last lines of the output, with a pointer to the rest.
    pub(crate) fn tail(&self) -> String {
        let lines: Vec<&str> = self.output.lines().collect();
        let hidden = lines.len().saturating_sub(SHOWN_LINES);
        let mut text = String::new();
        if hidden > 0 {
            text.push_str(&format!(
                "({hidden} lines more in {})\n",
                self.log.display()
            ));
        }
        text.push_str(&lines[hidden..].join("\n"));
        text
    }

    /// Returns an error with the output unless the program exited with 0.
    pub(crate) fn succeeded(self) -> Result<Finished, String> {
        if self.ok {
            Ok(self)
        } else {
            Err(format!("{}\n{}", self.tail(), self.status))
        }
    }
}

/// Returns a command for the cargo that started this program, or else the one in the path.
pub(crate) fn cargo(root: &Path) -> Command {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    in_workspace(cargo, root)
}

/// Returns a command for cargo, or for a program that starts cargo.
pub(crate) fn in_workspace(program: impl AsRef<OsStr>, root: &Path) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root);

    // `cargo run` describes this package in the environment. Build scripts such as ring's watch
    // those variables, and would run again after each build that was started from a shell.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }

    // Huge pages in rustc's allocator save about a tenth of its time. Other systems would warn about the options.
    if Path::new("/sys/kernel/mm/transparent_hugepage").exists()
        && std::env::var_os("MALLOC_CONF").is_none()
    {
        command.env("MALLOC_CONF", "thp:always,metadata_thp:always");
    }
    command
}

/// Returns whether a program is in the path.
pub(crate) fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}

/// Returns whether this is a run in CI, where a skipped check is a failure.
pub(crate) fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true" || value == "1")
}

/// Returns a command for `program` at low CPU priority, or at normal priority if `nice` is not installed.
pub(crate) fn low_priority(program: &Path) -> Command {
    if !is_installed("nice") {
        return Command::new(program);
    }
    let mut command = Command::new("nice");
    command.args(["-n", "10"]).arg(program);
    command
}

/// Runs a program to its end; both its outputs go to `<logs>/<name>.log`.
pub(crate) fn run(command: &mut Command, logs: &Path, name: &str) -> Result<Finished, String> {
    let program = command.get_program().to_string_lossy().into_owned();
    fs::create_dir_all(logs)
        .map_err(|error| format!("cannot create {}: {error}", logs.display()))?;
    let log = logs.join(format!("{name}.log"));
    let describe = |error: std::io::Error| format!("cannot write {}: {error}", log.display());
    let out = File::create(&log).map_err(describe)?;
    let err = out.try_clone().map_err(describe)?;
    let status = command
        .stdin(std::process::Stdio::null())
        .stdout(out)
        .stderr(err)
        .status()
        .map_err(|error| format!("`{program}` does not start: {error}"))?;

    let bytes =
        fs::read(&log).map_err(|error| format!("cannot read {}: {error}", log.display()))?;
    let output = String::from_utf8_lossy(&bytes).into_owned();
    Ok(Finished {
        ok: status.success(),
        status: format!("`{program}` ended with {status}"),
        output,
        log,
    })
}

/// Runs a program with this one's own terminal, for tasks that a person watches.
pub(crate) fn watch(command: &mut Command) -> Result<(), String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command
        .status()
        .map_err(|error| format!("`{program}` does not start: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("`{program}` ended with {status}"))
    }
}

/// Takes `--name VALUE` out of the arguments.
pub(crate) fn take(arguments: &mut Vec<String>, name: &str) -> Result<Option<String>, String> {
    let Some(at) = arguments.iter().position(|word| word == name) else {
        return Ok(None);
    };
    arguments.remove(at);
    if at == arguments.len() {
        Err(format!("{name} needs a value"))
    } else {
        Ok(Some(arguments.remove(at)))
    }
}

/// Removes `--name` from the arguments and returns whether it was there.
pub(crate) fn take_flag(arguments: &mut Vec<String>, name: &str) -> bool {
    arguments
        .iter()
        .position(|word| word == name)
        .map(|at| arguments.remove(at))
        .is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_outputs_are_kept_and_a_failure_shows_them() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let mut command = Command::new("sh");
        command.args(["-c", "echo one; echo two >&2; exit 3"]);
        let finished = run(&mut command, folder.path(), "step").expect("sh starts");
        assert_eq!(finished.output, "one\ntwo\n");
        assert_eq!(
            fs::read_to_string(folder.path().join("step.log")).expect("the log"),
            "one\ntwo\n"
        );
        let text = finished.succeeded().expect_err("3 is a failure");
        assert!(text.contains("two") && text.contains("3"), "{text}");
    }

    #[test]
    fn a_long_output_is_cut_at_its_beginning() {
        let output = (0..SHOWN_LINES + 5)
            .map(|n| format!("line {n}\n"))
            .collect();
        let finished = Finished {
            ok: false,
            status: String::new(),
            output,
            log: PathBuf::from("x.log"),
        };

        let tail = finished.tail();
        assert!(
            tail.starts_with("(5 lines more in x.log)\nline 5\n"),
            "{tail}"
        );
    }

    #[test]
    fn a_missing_program_is_named() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let error = run(
            &mut Command::new("no-such-program-here"),
            folder.path(),
            "step",
        )
        .expect_err("not there");
        assert!(error.contains("no-such-program-here"), "{error}");
    }
}
