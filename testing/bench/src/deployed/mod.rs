//! What a real installation adds to the plain benchmarks: TLS, logins, retention, shards, and three
//! copies on slow disks.

mod costs;
mod logins;
mod replicated;
mod shards;

use crate::java::Seconds;
use crate::system::System;
use clap::{Args, ValueEnum};
use packhorse_certs::Issued;
use std::error::Error;
use std::path::PathBuf;
use tempfile::TempDir;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    /// The CPU time per message with TLS, with retention and with data.io = threads, against the defaults
    Costs,
    /// The CPU time per message of four shards against one, with PerfTest and with transacted JMS
    Shards,
    /// The time in which 2,000 connections of 100 users log in after a restart
    Logins,
    /// A replica set with TLS, logins, slow flushes and a round trip of 1 ms, beside quorum queues
    Replicated,
}

#[derive(Args)]
pub(crate) struct Options {
    /// What to measure
    #[arg(value_enum, default_values = ["costs", "shards", "logins", "replicated"])]
    parts: Vec<Part>,
    /// The binary of the broker and the load generator
    #[arg(long, env = "PACKHORSE_BIN")]
    broker: PathBuf,
    /// Number of rounds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    rounds: u16,
    /// Seconds of each measurement
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// Seconds of load before a measurement with a Java client, in which the JVM compiles
    #[arg(long, default_value_t = 10)]
    warm_up: u16,
    /// In `replicated`, leave out RabbitMQ, which needs micromamba
    #[arg(long)]
    no_rabbitmq: bool,
    /// In `replicated`, delay only the links between the servers, and not those of the clients
    #[arg(long)]
    near_clients: bool,
    /// Where the data directories are made
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
}

impl Options {
    fn temporary(&self) -> Result<TempDir> {
        Ok(tempfile::tempdir_in(&self.dir)?)
    }

    fn ours(&self, arguments: Vec<String>) -> System {
        System::Ours {
            binary: self.broker.clone(),
            arguments,
        }
    }

    fn java_seconds(&self) -> Seconds {
        Seconds {
            warm_up: self.warm_up,
            measured: self.seconds,
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    for part in &options.parts {
        match part {
            Part::Costs => costs::run(options)?,
            Part::Shards => shards::run(options)?,
            Part::Logins => logins::run(options)?,
            Part::Replicated => replicated::run(options)?,
        }
    }
    Ok(())
}

/// Returns the arguments of `serve` that add a TLS listener.
fn tls_arguments(files: &Issued) -> Vec<String> {
    vec![
        "--listen-tls=127.0.0.1:0".into(),
        format!("--tls-cert={}", files.cert.display()),
        format!("--tls-key={}", files.key.display()),
    ]
}
