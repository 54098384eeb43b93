//! A replica set beside quorum queues on three RabbitMQ nodes. Both have TLS on every link, logins,
//! slow flushes and a round trip between any two processes. PerfTest sends through a topic exchange.

use super::{Options, Result, tls_arguments};
use crate::chart::{self, Panel};
use crate::java::{self, Sample};
use crate::perftest;
use crate::rabbitmq::{self, RabbitCluster};
use crate::replica_set::{ReplicaSet, SetOptions};
use crate::stats::{print_target, report, rotation};
use crate::system::listener;
use packhorse_certs::{Authority, Issued};
use packhorse_test_support::{Link, Relay, SlowFlush};
use std::any::Any;
use std::time::Duration;

/// With the time of the real flush, and of the relay's wake-ups, each makes about 1 ms.
const FLUSH_DELAY: Duration = Duration::from_micros(700);
const ONE_WAY_DELAY: Duration = Duration::from_micros(420);

const PASSWORD: &str = "benchmark-password";
const ROUTE: &str = "--exchange bench --type topic --queue-args x-queue-type=quorum";
const MIN_RATE_RATIO: f64 = 5.0;
const MAX_LATENCY_RATIO: f64 = 0.5;

struct Case {
    name: &'static str,
    title: &'static str,
    flags: &'static str,
    producers: u32,
}

const CASES: [Case; 2] = [
    Case {
        name: "B2",
        title: "Messages/s: 1,024 in flight",
        flags: perftest::B2,
        producers: 1,
    },
    Case {
        name: "B3",
        title: "Messages/s: 64 producers",
        flags: perftest::B3,
        producers: 64,
    },
];

/// What both kinds of servers run under.
struct Conditions {
    certificate: Issued,
    slow_flush: SlowFlush,
    link: Link,
}

/// Three servers that run for the whole benchmark.
struct Servers {
    name: &'static str,
    /// `USER:PASSWORD`
    login: String,
    /// The TLS listener of the leader, or a relay to it.
    address: String,
    pids: Vec<u32>,
    /// Ends the processes and relays when it is dropped.
    owners: Vec<Box<dyn Any>>,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let dir = options.temporary()?;
    let conditions = Conditions {
        certificate: Authority::new(&dir).server(&["127.0.0.1", "localhost"]),
        slow_flush: SlowFlush::build(dir.path())?,
        link: Link::default(),
    };

    let mut contenders = vec![Servers::packhorse(options, &conditions)?];
    if !options.no_rabbitmq {
        contenders.push(Servers::rabbitmq(options, &conditions)?);
    }
    if !options.near_clients {
        for servers in &mut contenders {
            servers.put_behind(&conditions.link);
        }
    }
    conditions.slow_flush.set_delay(FLUSH_DELAY);
    conditions.link.set_delay(ONE_WAY_DELAY);

    let benchmark = Benchmark {
        options,
        conditions: &conditions,
        contenders: &contenders,
    };
    let mut panels = Vec::new();
    for case in &CASES {
        panels.push(benchmark.compare(case)?);
    }
    Ok(chart::write("deployed", &panels)?)
}

impl Servers {
    fn packhorse(options: &Options, conditions: &Conditions) -> Result<Servers> {
        let mut arguments = tls_arguments(&conditions.certificate);
        arguments.extend([
            "--set=replication.always_tls=true".into(),
            SlowFlush::SERVE_ARGUMENT.into(),
        ]);

        let set = ReplicaSet::start(SetOptions {
            arguments,
            environment: vec![conditions.slow_flush.variable()],
            link: Some(conditions.link.clone()),
            admin_password: Some(PASSWORD),
            ..SetOptions::new(&options.broker, &options.dir)
        })?;
        let leader = set.await_healthy()?;

        Ok(Servers {
            name: "Packhorse",
            login: format!("admin:{PASSWORD}"),
            address: listener(&set.home(leader), "amqps")?,
            pids: set.members.iter().map(|member| member.pid).collect(),
            owners: vec![Box::new(set)],
        })
    }

    fn rabbitmq(options: &Options, conditions: &Conditions) -> Result<Servers> {
        let Issued { cert, key, .. } = &conditions.certificate;
        let settings = vec![
            ("RABBITMQ_TLS_CERT", cert.display().to_string()),
            ("RABBITMQ_TLS_KEY", key.display().to_string()),
            conditions.slow_flush.variable(),
        ];

        rabbitmq::system()?.install()?;
        let link = Some(conditions.link.clone());
        let cluster = RabbitCluster::start_with(&options.dir, settings, link)?;

        Ok(Servers {
            name: "RabbitMQ",
            login: "guest:guest".into(),
            address: rabbitmq::tls_address(&cluster.nodes[rabbitmq::LEADER])?,
            pids: cluster.nodes.iter().map(|node| node.pid).collect(),
            owners: vec![Box::new(cluster)],
        })
    }

    /// Makes the clients cross a link.
    fn put_behind(&mut self, link: &Link) {
        let relay = Relay::to(&self.address, link);
        self.address = relay.address().to_string();
        self.owners.push(Box::new(relay));
    }
}

struct Benchmark<'a> {
    options: &'a Options,
    conditions: &'a Conditions,
    /// Packhorse is the first.
    contenders: &'a [Servers],
}

impl Benchmark<'_> {
    /// Compares the highest rates, and then the latencies at half of the other broker's rate.
    fn compare(&self, case: &Case) -> Result<Panel<'static>> {
        let name = case.name;
        let fastest = self.rounds(case, None)?;

        let mut bars = Vec::new();
        for (index, servers) in self.contenders.iter().enumerate() {
            let label = format!("{name}, {}", servers.name);
            let samples = || fastest.iter().map(|samples| samples[index]);

            let costs = samples().map(|sample| sample.server_us);
            report(&format!("{label}, CPU per message, µs"), costs);
            let rates = samples().map(|sample| sample.per_second);
            bars.push((servers.name, report(&format!("{label}, msg/s"), rates)));
        }

        if let [_, (_, peer_rate)] = bars[..] {
            let ratios = fastest
                .iter()
                .map(|samples| samples[0].per_second / samples[1].per_second);
            let ratio = report(&format!("{name}, ratio of the rates"), ratios);
            print_target(&format!("{MIN_RATE_RATIO} ×"), ratio >= MIN_RATE_RATIO);

            self.compare_latencies(case, peer_rate / 2.0)?;
        }
        Ok(Panel {
            title: case.title,
            bars,
        })
    }

    fn compare_latencies(&self, case: &Case, per_second: f64) -> Result<()> {
        let rounds = self.rounds(case, Some(per_second))?;
        let label = format!("{} at {per_second:.0} msg/s, confirm p99", case.name);
        let p99_ms = |sample: &Sample| sample.confirm_p99_us.unwrap_or(f64::NAN) / 1e3;

        for (index, servers) in self.contenders.iter().enumerate() {
            let latencies = rounds.iter().map(|samples| p99_ms(&samples[index]));
            report(&format!("{label}, {}, ms", servers.name), latencies);
        }

        let ratios = rounds
            .iter()
            .map(|samples| p99_ms(&samples[0]) / p99_ms(&samples[1]));
        let ratio = report(&format!("{label}, ratio"), ratios);
        let target = format!("at most {MAX_LATENCY_RATIO}");
        print_target(&target, ratio <= MAX_LATENCY_RATIO);
        Ok(())
    }

    /// Returns a sample of each contender for each round, at a fixed rate if one is given.
    fn rounds(&self, case: &Case, per_second: Option<f64>) -> Result<Vec<Vec<Sample>>> {
        let count = self.contenders.len();
        let mut rounds = vec![vec![Sample::default(); count]; self.options.rounds.into()];
        for (round, samples) in rounds.iter_mut().enumerate() {
            for index in rotation(round, count) {
                let servers = &self.contenders[index];
                let sample = self.measure(servers, case, per_second)?;
                println!(
                    "round {}, {}, {}: {sample}",
                    round + 1,
                    case.name,
                    servers.name
                );
                samples[index] = sample;
            }
        }
        Ok(rounds)
    }

    fn measure(&self, servers: &Servers, case: &Case, per_second: Option<f64>) -> Result<Sample> {
        let uri = format!("amqps://{}@{}", servers.login, servers.address);
        let mut client = perftest::client(&uri, &format!("{} {ROUTE}", case.flags));
        if let Some(per_second) = per_second {
            let each = per_second / f64::from(case.producers);
            client.args(["--rate", &format!("{each:.0}")]);
        }

        let flushes_before = self.conditions.slow_flush.count();
        let sample = java::measure(&mut client, self.options.java_seconds(), &servers.pids)?;

        // Each of two servers must have flushed at least once for each window of messages.
        let messages = sample.per_second * f64::from(self.options.seconds);
        let flushes = self.conditions.slow_flush.count() - flushes_before;
        if (flushes as f64) < 2.0 * messages / 1024.0 {
            return Err(format!("only {flushes} flushes of {} were delayed", servers.name).into());
        }
        Ok(sample)
    }
}
