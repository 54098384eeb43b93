//! `cargo xtask bench`: builds the broker and the benchmark driver and starts the one against the other.
//!
//! Must not do: measure. The figures come from `packhorse-bench` and `packhorse-instructions`.

use crate::{command, workspace};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Help text of the task.
pub(crate) const USAGE: &str = "\
cargo xtask bench KIND

  quick [ARGS…]          a short run with one producer and one consumer
  B1 B2 B3 B4 [ARGS…]    scenarios in interleaved rounds; `--baseline BINARY` compares with another Packhorse build
  tx [ARGS…]             B5 and B6: local transactions, XA branches and recovery after SIGKILL
  B7 B8 B9 B10 [ARGS…]   a deep queue, restarts, many queues and many connections; `--with artemis,rabbitmq` compares
  memory [ARGS…]         memory and restart time at depth, under steady load and at rest; includes `slow` and `large`
  slow [ARGS…]           checks that 40 slow consumers of 30 MB messages fit into 384 MiB, for each pair of protocols
  large [ARGS…]          checks that eight messages of 100 MiB at once fit into 384 MiB, on each protocol
  backlog [ARGS…]        checks that 30 million messages survive SIGKILL in order, in under 512 MiB
  keys [ARGS…]           memory of 3 million last values, of 10,000 empty queues, and of 100,000 short backlogs
  retention [ARGS…]      memory, restart and trace with 1 and 10 million retained messages; replay beside Artemis
  undo [ARGS…]           checks the space that a purge and a restore of a million messages add to a tight volume; needs root
  policies [ARGS…]       CPU time per message with 1,000 policies and 10,000 queues; the longest stall of a change
  returns [ARGS…]        the longest stall while 10,000 of a million messages return in random order
  client [ARGS…]         the Rust client beside fe2o3-amqp: throughput and CPU time per message
  fanout [ARGS…]         B11, selectors and request/reply beside Artemis; CPU time at depth and with many wildcards
  console [ARGS…]        page and scrape times with many queues and a deep one; B2 with the console open
  postgres [ARGS…]       PostgreSQL as the store beside raw SQL and Artemis JDBC; take-over time and memory
  postgres replicated    PostgreSQL with two replicas beside RabbitMQ on three nodes
  replicas [PART…]       a replica set: `rates` beside RabbitMQ, `postgres`, `take-over` with its memory, and `rebuild`
  deployed [PART…]       `costs` of TLS, retention and threads; `shards`; `logins`; a `replicated` set with TLS and slow disks
  openwire [ARGS…]       B3 and B6 with the stock ActiveMQ client, beside Classic and Artemis
  perftest [ARGS…]       B2 and B3 over AMQP 0-9-1 beside RabbitMQ, and the cost of 100,000 bindings
  bridge [ARGS…]         B12 beside an Artemis core bridge, then 1,000 and 10,000 bridged queues
  bridge catalog         a cluster with 50,000 definitions: joining, a reconnect and idle CPU time
  bridge changes         declare, bind and delete on three nodes beside RabbitMQ; a leader's kill; memory with a node down
  bridge capacity        CPU time per message of three nodes against one broker, by where the clients connect
  bridge slow-link       four consumers fetch 37 MB from another node over 20 Mbit/s, beside RabbitMQ
  bridge foreign         checks bridges to and from Artemis, Classic and RabbitMQ
  cluster [ARGS…]        `bridge changes slow-link`, B12 and B2; `--baseline BINARY` compares the last two with another release
  tls [ARGS…]            B2 over TLS against TCP, and during wrong passwords and stalled handshakes
  instructions [ARGS…]   instruction counts of hot paths against their baseline; `--update` replaces the baseline

B1 to B6, bridge, client, cluster, openwire, perftest and tls use the `dist` profile and the others `release`; `--profile NAME` overrides it.
`cargo xtask bench B1 --help` lists all arguments of the scenarios.
";

/// The benchmarks that the kind `cluster` stands for.
const CLUSTER: [&[&str]; 2] = [
    &[
        "bridge",
        "changes",
        "slow-link",
        "throughput",
        "--with=rabbitmq",
    ],
    &["B2-1k"],
];

/// The parsed command line.
#[derive(Debug, PartialEq, Eq)]
struct Wanted {
    /// The program to build and start.
    program: &'static str,
    profile: String,
    arguments: Vec<String>,
}

fn is_scale_benchmark(name: &str) -> bool {
    const NAMES: [&str; 13] = [
        "b7",
        "b8",
        "b9",
        "b10",
        "memory",
        "backlog",
        "returns",
        "slow",
        "large",
        "keys",
        "retention",
        "policies",
        "undo",
    ];
    NAMES.contains(&name.to_lowercase().as_str())
}

impl Wanted {
    fn parse(arguments: &[String]) -> Result<Wanted, String> {
        let mut arguments = arguments.to_vec();
        let mut profile = None;
        if let Some(at) = arguments.iter().position(|word| word == "--profile") {
            let words: Vec<String> = arguments.drain(at..(at + 2).min(arguments.len())).collect();
            profile = Some(words.get(1).cloned().ok_or("--profile needs a name")?);
        }

        let (program, usual) = match arguments.first().map(String::as_str) {
            None | Some("help" | "--help" | "-h") => return Err(USAGE.to_owned()),
            Some("quick" | "console" | "deployed" | "fanout" | "postgres" | "replicas") => {
                ("packhorse-bench", "release")
            }
            Some("bridge" | "client" | "openwire" | "perftest" | "tls") => {
                ("packhorse-bench", "dist")
            }
            Some("instructions") => {
                arguments.remove(0);
                ("packhorse-instructions", "release")
            }
            Some(word) if is_scale_benchmark(word) => {
                arguments.insert(0, "scale".to_owned());
                ("packhorse-bench", "release")
            }
            Some(_) => {
                arguments.insert(0, "run".to_owned());
                ("packhorse-bench", "dist")
            }
        };

        Ok(Wanted {
            program,
            profile: profile.unwrap_or_else(|| usual.to_owned()),
            arguments,
        })
    }
}

/// Builds and starts the benchmark that the arguments select.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    if let [kind, options @ ..] = arguments
        && kind == "cluster"
    {
        return CLUSTER.iter().try_for_each(|words| {
            let mut line = Vec::from_iter(words.iter().map(ToString::to_string));
            line.extend_from_slice(options);
            run(&line)
        });
    }

    let wanted = Wanted::parse(arguments)?;
    let root = workspace::root();
    let programs = build(&root, &wanted)?;
    let mut bench = Command::new(programs.join(wanted.program));
    bench
        .args(&wanted.arguments)
        .env("PACKHORSE_BIN", programs.join("packhorse"))
        .current_dir(&root);
    command::watch(&mut bench)
}

/// Builds; where the programs are.
fn build(root: &Path, wanted: &Wanted) -> Result<PathBuf, String> {
    let mut build = command::cargo(root);
    build.args([
        "build",
        "--profile",
        &wanted.profile,
        "--package",
        wanted.program,
    ]);
    if wanted.program == "packhorse-bench" {
        build.args(["--package", "packhorse"]);
    }

    command::watch(&mut build)?;
    Ok(workspace::Metadata::read(root)?
        .target
        .join(&wanted.profile))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Wanted, String> {
        Wanted::parse(
            &line
                .split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>(),
        )
    }

    #[test]
    fn each_kind_has_its_program_and_its_profile() {
        let wanted = |program, profile: &str, line: &str| Wanted {
            program,
            profile: profile.to_owned(),
            arguments: line.split_whitespace().map(str::to_owned).collect(),
        };

        assert_eq!(
            parse("quick --count 5"),
            Ok(wanted("packhorse-bench", "release", "quick --count 5"))
        );
        assert_eq!(
            parse("B1 B2 --report"),
            Ok(wanted("packhorse-bench", "dist", "run B1 B2 --report"))
        );
        assert_eq!(
            parse("tx --rounds 3"),
            Ok(wanted("packhorse-bench", "dist", "run tx --rounds 3"))
        );
        assert_eq!(
            parse("B1 --profile release"),
            Ok(wanted("packhorse-bench", "release", "run B1"))
        );
        assert_eq!(
            parse("instructions --update"),
            Ok(wanted("packhorse-instructions", "release", "--update"))
        );
        assert_eq!(
            parse("B7 memory"),
            Ok(wanted("packhorse-bench", "release", "scale B7 memory"))
        );

        assert!(parse("").is_err());
        assert!(parse("B1 --profile").is_err());
    }
}
