//! B12: producers at one broker, consumers at another, and persistent 1 KiB messages in eight bridged queues.
//!
//! Every queue blocks at the same size in both systems. Otherwise the producers would take the CPU to build a backlog.

use super::{Options, await_depth, is_clean, print_target, report, words};
use crate::load::Load;
use crate::slot::LEAD;
use crate::system::{Running, System};
use crate::{monotonic_ns, pause};
use packhorse_test_support::{Link, Relay};
use std::time::Duration;
use tempfile::TempDir;

const QUEUES: usize = 8;
const QUEUE_BYTES: u64 = 20 << 20;
const ROUND_TRIPS_MS: [u64; 2] = [0, 20];
/// Seconds before each measurement, in which the queues fill.
const RAMP_SECONDS: u64 = 2;

struct Pair<'o> {
    options: &'o Options,
    system: System,
    queues: Vec<String>,
    source: Running,
    target: Running,
    link: Link,
    relay: Relay,
    _dirs: [TempDir; 2],
}

pub(super) fn run(options: &Options) -> Result<(), String> {
    let mut pairs = vec![Pair::start(options, options.ours())?];
    if let Some(binary) = options.baseline.clone() {
        pairs.push(Pair::start(
            options,
            System::Baseline {
                binary,
                arguments: Vec::new(),
            },
        )?);
    }

    if options.with.iter().any(|name| name == "artemis") {
        pairs.push(Pair::start(
            options,
            System::peer(&options.peers, "artemis")?,
        )?);
    }

    for ms in ROUND_TRIPS_MS {
        compare(options, &pairs, ms)?;
    }

    for pair in &pairs {
        let rate = pair.measure(QUEUES, 2 * options.seconds, 2)?;
        let label = format!(
            "{}, 20 ms, cut every {} s, messages/s",
            pair.system.name(),
            options.seconds
        );
        report(&label, [rate]);
    }

    pairs.truncate(1);
    isolation(&pairs[0])?;
    println!("packhorse lost, duplicated and reordered no message");
    Ok(())
}

fn compare(options: &Options, pairs: &[Pair<'_>], ms: u64) -> Result<(), String> {
    let mut rates = vec![Vec::new(); pairs.len()];
    for _ in 0..options.rounds {
        for (pair, rates) in pairs.iter().zip(&mut rates) {
            pair.link.set_delay(Duration::from_millis(ms) / 2);
            rates.push(pair.measure(QUEUES, options.seconds, 0)?);
        }
    }

    for (pair, rates) in pairs.iter().zip(&rates) {
        let label = format!("{}, {ms} ms, messages/s", pair.system.name());
        report(&label, rates.iter().copied());
    }

    for (Pair { system, .. }, theirs) in pairs.iter().zip(&rates).skip(1) {
        let ratios = rates[0]
            .iter()
            .zip(theirs)
            .map(|(ours, theirs)| ours / theirs);
        let ratio = report(&format!("packhorse / {}, {ms} ms", system.name()), ratios);
        let target = if system.is_peer() { 2.0 } else { 0.95 };
        print_target(&format!("at least {target}"), ratio >= target);
    }
    Ok(())
}

/// Measures seven queues while the eighth is busy, idle, and full at the target with a backlog at the source.
fn isolation(pair: &Pair<'_>) -> Result<(), String> {
    let options = pair.options;
    let others = QUEUES - 1;
    let last = &pair.queues[others..];
    let capacity = QUEUE_BYTES / 1024;
    let mut rounds = Vec::new();

    for _ in 0..options.rounds {
        let busy = pair.measure(QUEUES, options.seconds, 0)? * others as f64 / QUEUES as f64;
        let idle = pair.measure(others, options.seconds, 0)?;
        options.send(&pair.source, last, capacity * 7 / 4, 1024)?;
        await_depth(&pair.target, |depth| depth > capacity * 3 / 4)?;

        let full = pair.measure(others, options.seconds, 0)?;
        let lane = options.cli(&pair.source, &format!("lane show {}", last[0]))?;
        let violations = options.receive(&pair.target, last, capacity * 7 / 4, 1024)?;
        if lane["backlog"] == 0 || !is_clean(&violations, &[]) {
            return Err(format!(
                "the full queue must keep a backlog and then deliver it: {lane} {violations}"
            ));
        }
        rounds.push((full / busy, full / idle));
    }

    let kept = report(
        "rate of 7 queues, 20 ms: eighth full / eighth busy",
        rounds.iter().map(|round| round.0),
    );
    print_target("at least 0.95", kept >= 0.95);
    report(
        "rate of 7 queues, 20 ms: eighth full / eighth idle",
        rounds.iter().map(|round| round.1),
    );
    Ok(())
}

impl Pair<'_> {
    fn start(options: &Options, system: System) -> Result<Pair<'_>, String> {
        let queues: Vec<String> = (0..QUEUES)
            .map(|number| format!("bench-{number}"))
            .collect();
        let dirs = [options.temporary()?, options.temporary()?];
        let mut settings = vec![
            ("ARTEMIS_QUEUES", queues.join(" ")),
            ("ARTEMIS_QUEUE_BYTES", QUEUE_BYTES.to_string()),
        ];
        let target = system.start_with(dirs[0].path(), &queues, &settings)?.0;
        let link = Link::default();
        let relay = Relay::to(&target.amqp, &link);
        settings.push(("ARTEMIS_BRIDGE_TO", relay.address().to_string()));

        let source = system.start_with(dirs[1].path(), &queues, &settings)?.0;
        if !system.is_peer() {
            for (broker, queue) in queues
                .iter()
                .flat_map(|queue| [(&source, queue), (&target, queue)])
            {
                options.cli(
                    broker,
                    &format!("queue create {queue} --max-bytes {QUEUE_BYTES}"),
                )?;
            }

            options.cli(
                &source,
                &format!("bridge add bench --include # --peer {}", relay.address()),
            )?;
        }

        let pair = Pair {
            options,
            system,
            queues,
            source,
            target,
            link,
            relay,
            _dirs: dirs,
        };

        pair.measure(
            QUEUES,
            options
                .warmup
                .unwrap_or(pair.system.warm_up_seconds() as u64),
            0,
        )?;
        Ok(pair)
    }

    /// Loads the first `queues` queues, checks every message, and returns the rate at the consumers.
    fn measure(&self, queues: usize, seconds: u64, cuts: u32) -> Result<f64, String> {
        let line = format!(
            "--connections {queues} --warmup {RAMP_SECONDS} --time {seconds} --run {}",
            monotonic_ns()
        );
        let start = |role, broker| {
            Load::start(
                &self.options.broker,
                role,
                broker,
                &self.queues[..queues],
                &words(&line),
            )
        };

        let mut consumer = start("consumer", &self.target)?;
        let mut producer = start("producer", &self.source)?;
        let start_ns = monotonic_ns() + LEAD.as_nanos() as u64;
        consumer.begin(start_ns)?;
        producer.begin(start_ns)?;
        pause(LEAD + Duration::from_secs(RAMP_SECONDS));

        for _ in 0..cuts {
            self.relay.cut();
            self.relay.heal();
            pause(Duration::from_secs(seconds) / cuts);
        }

        let produced = producer.end()?;
        consumer.expect(produced.figures["producer"]["total"].as_u64().unwrap_or(0))?;
        let consumed = consumer.end()?;
        let received = &consumed.figures["consumer"];

        if produced.violated || consumed.violated {
            let name = self.system.name();
            let sent = &produced.figures["producer"];
            let text = format!(
                "{name}: sent {}, received {}",
                sent["violations"], received["violations"]
            );
            if !self.system.is_peer() {
                return Err(text);
            }
            println!("{text}");
        }

        received["per_second"]
            .as_f64()
            .ok_or_else(|| format!("no rate in {received}"))
    }
}
