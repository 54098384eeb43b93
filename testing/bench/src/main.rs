//! Benchmark driver: `packhorse-bench quick` for a first figure, `packhorse-bench run B1 B2 …` for scenarios beside other
//! brokers. The load comes from `packhorse bench`, in processes of its own.
//!
//! This is only a driver. It observes a broker through AMQP, HTTP and the operating system's process statistics.
//!
//! A [`scenario::Case`] describes a load, [`system::Running`] is a broker under test, and a
//! [`row::Row`] is one measurement. [`Verb`] lists the commands. Start reading at `run.rs`, which
//! interleaves the measurements, and go on to `slot.rs`, which takes one.

mod bridge;
mod chart;
mod client;
mod console;
mod deployed;
mod fanout;
mod flood;
mod java;
mod load;
mod moving;
mod openwire;
mod overview;
mod perftest;
mod pipe;
mod postgres;
mod probe;
mod proton;
mod quick;
mod rabbitmq;
mod replica_set;
mod replicas;
mod report;
mod round_trips;
mod row;
mod run;
mod scale;
mod scenario;
mod slot;
mod slow_flush;
mod stats;
mod summary;
mod system;
mod targets;
mod tls;
mod usage;

use clap::{Parser, Subcommand};
use packhorse_test_support::pause;
use rustix::time::{ClockId, clock_gettime};
use std::process::ExitCode;

/// The load generator shares the cores with the broker, so it should take as little of them as it can.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Parser)]
#[command(
    about = "Benchmarks of Packhorse and of other AMQP 1.0 brokers",
    version
)]
struct Line {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// One producer and one consumer against a fresh broker; figures as text and JSON
    Quick(quick::Options),
    /// The Rust client beside fe2o3-amqp: throughput and CPU time per message
    Client(client::Options),
    /// Topics, selectors and request/reply beside Artemis, and the cost of deep backlogs
    Fanout(fanout::Options),
    /// Page and scrape times at scale, and B2 with the console open
    Console(console::Options),
    /// Scenarios in interleaved rounds, with peers if wanted
    Run(run::Options),
    /// Memory and restart time, and B7 to B10: deep queues, many queues and many connections
    Scale(scale::Options),
    /// PostgreSQL as the store: throughput beside raw SQL and Artemis, take-over, and a held snapshot
    Postgres(postgres::Options),
    /// A replica set: rates beside RabbitMQ and PostgreSQL, take-over, memory, and a rebuild
    Replicas(replicas::Options),
    /// The cost of TLS, retention, shards and logins, and a replica set as it is deployed
    Deployed(deployed::Options),
    /// B3 and B6 with the stock ActiveMQ client, beside Classic and Artemis
    Openwire(openwire::Options),
    /// B2 and B3 over AMQP 0-9-1 beside RabbitMQ, and the cost of 100,000 bindings
    Perftest(perftest::Options),
    /// Bridges: throughput, many queues, and brokers of other makers
    Bridge(bridge::Options),
    /// B2 over TCP, over TLS, and over TLS during wrong passwords and stalled handshakes
    Tls(tls::Options),
}

fn main() -> ExitCode {
    let done = match Line::parse().verb {
        Verb::Client(options) => client::run(&options).map_err(|error| error.to_string()),
        Verb::Fanout(options) => fanout::run(&options).map_err(|error| error.to_string()),
        Verb::Console(options) => console::run(&options),
        Verb::Postgres(options) => postgres::run(&options).map_err(|error| error.to_string()),
        Verb::Replicas(options) => replicas::run(&options).map_err(|error| error.to_string()),
        Verb::Deployed(options) => deployed::run(&options).map_err(|error| error.to_string()),
        Verb::Openwire(options) => openwire::run(&options).map_err(|error| error.to_string()),
        Verb::Perftest(options) => perftest::run(&options).map_err(|error| error.to_string()),
        Verb::Scale(options) => scale::run(&options).map_err(|error| error.to_string()),
        Verb::Quick(options) => quick::run(&options),
        Verb::Bridge(options) => bridge::run(&options),
        Verb::Tls(options) => tls::run(&options),
        Verb::Run(options) => run::run(&options),
    };

    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("packhorse-bench: {why}");
            ExitCode::FAILURE
        }
    }
}

/// Nanoseconds of the clock that all processes of the machine share.
fn monotonic_ns() -> u64 {
    let at = clock_gettime(ClockId::Monotonic);
    at.tv_sec as u64 * 1_000_000_000 + at.tv_nsec as u64
}
