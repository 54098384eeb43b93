//! Profile-guided optimization: builds an instrumented broker, puts load on it, and builds again
//! with the recorded counts.

use super::installed::Installed;
use super::{binary_in, ensure, output};
use crate::command;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

/// One training run.
struct Workload {
    /// Arguments of `packhorse serve`.
    broker: &'static str,
    /// Arguments of `packhorse bench`.
    load: &'static str,
}

/// The runs have fixed counts, so that their weights do not depend on the machine's speed.
const WORKLOADS: &[Workload] = &[
    Workload {
        broker: "--shards 1",
        load: "--count 200000",
    },
    Workload {
        broker: "--shards 1",
        load: "--count 10000 --window 1",
    },
    Workload {
        broker: "--shards 4 --set data.io=threads",
        load: "--count 60000 --window 1 --connections 32 --queues 8",
    },
    Workload {
        broker: "--shards 1",
        load: "--count 100000 --size 200 --durable false --consumers 3",
    },
    Workload {
        broker: "--shards 1",
        load: "--count 100000 --size 200 --role producer --run 1",
    },
    Workload {
        broker: "--shards 1",
        load: "--count 3000 --size 64KiB",
    },
    Workload {
        broker: "--shards 1",
        load: "--count 50 --size 2MiB --window 8",
    },
    Workload {
        broker: "--shards 2",
        load: "--count 4000 --scenario local-tx --batch 10",
    },
    Workload {
        broker: "--shards 2",
        load: "--count 5000 --scenario xa",
    },
];

/// Builds the optimized broker below `dir`, and returns its path.
pub(super) fn build(root: &Path, dir: &Path, profile: &str) -> io::Result<PathBuf> {
    let profdata = find_profdata()?;
    let compiler = Compiler {
        root,
        dir,
        profile,
        host: ask_rustc("host-tuple")?,
    };

    let counts = dir.join("counts");
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }

    // The counters are inserted before the link, so optimizing during it would only take time.
    let generate = format!("-Cprofile-generate={}", counts.display());
    let instrumented = compiler.build(&[&generate, "-Cdebuginfo=0"], &["-Copt-level=0"])?;
    for workload in WORKLOADS {
        println!("training: {}", workload.load);
        train(&instrumented, workload, dir)?;
    }

    // `--sparse` omits the functions that never ran, such as those of other protocols. With counts
    // of zero, they would be optimized for size.
    let merged = dir.join("packhorse.profdata");
    output(
        Command::new(profdata)
            .args(["merge", "--sparse", "--output"])
            .arg(&merged)
            .arg(&counts),
    )?;

    // The last crate was instrumented without optimization, so its counts no longer match. It is
    // the command line, which does not need them.
    let apply = format!("-Cprofile-use={}", merged.display());
    compiler.build(&[&apply], &["-Cllvm-args=-no-pgo-warn-mismatch"])
}

/// The settings that both builds must share, so that their functions have the same symbols.
struct Compiler<'a> {
    root: &'a Path,
    dir: &'a Path,
    profile: &'a str,
    host: String,
}

impl Compiler<'_> {
    /// Builds the broker with `flags` for all crates, and `binary_flags` for the last one.
    fn build(&self, flags: &[&str], binary_flags: &[&str]) -> io::Result<PathBuf> {
        let inherited = env::var("RUSTFLAGS").unwrap_or_default();
        let mut all_flags: Vec<&str> = inherited.split_whitespace().collect();
        all_flags.extend(flags);

        // An explicit target keeps the flags away from build scripts and macros.
        let mut cargo = command::cargo(self.root);
        cargo
            .env("CARGO_ENCODED_RUSTFLAGS", all_flags.join("\x1f"))
            .args([
                "rustc",
                "--locked",
                "--package",
                "packhorse",
                "--bin",
                "packhorse",
            ])
            .args(["--profile", self.profile, "--target", &self.host])
            .arg("--target-dir")
            .arg(self.dir)
            .arg("--")
            .args(binary_flags);
        command::watch(&mut cargo).map_err(io::Error::other)?;

        Ok(binary_in(&self.dir.join(&self.host), self.profile))
    }
}

/// Runs a workload on a new broker, which writes its counts when it shuts down.
fn train(binary: &Path, workload: &Workload, dir: &Path) -> io::Result<()> {
    let scratch = tempfile::tempdir_in(dir)?;
    let program = || {
        let mut command = Command::new(binary);
        command.current_dir(&scratch);
        command
    };
    let mut serve = vec!["serve"];
    serve.extend(workload.broker.split(' '));

    let installed = Installed {
        program: &program,
        serve: &serve,
    };
    let (broker, address) = installed.start()?;

    // The load generator's own counts are discarded with the directory.
    output(
        installed
            .command()
            .env("LLVM_PROFILE_FILE", "load.profraw")
            .args(["bench", "--quiet", "--amqp", &address])
            .args(workload.load.split(' ')),
    )?;

    broker.stop()
}

/// Returns the `llvm-profdata` that `LLVM_PROFDATA` names, or else the toolchain's.
fn find_profdata() -> io::Result<PathBuf> {
    let path = match env::var_os("LLVM_PROFDATA") {
        Some(path) => PathBuf::from(path),
        None => Path::new(&ask_rustc("target-libdir")?).with_file_name("bin/llvm-profdata"),
    };

    ensure(
        output(Command::new(&path).arg("--version")).is_ok(),
        format!(
            "cannot run {}; run `rustup component add llvm-tools`, or set LLVM_PROFDATA to the \
             llvm-profdata of the LLVM version that `rustc -vV` shows",
            path.display()
        ),
    )?;
    Ok(path)
}

fn ask_rustc(what: &str) -> io::Result<String> {
    let answer = output(Command::new("rustc").args(["--print", what]))?;
    Ok(answer.trim().to_owned())
}
