//! The arguments of `packhorse bench`, and the schedule and quotas that follow from them.

use super::clock::{self, Span};
use crate::End;
use crate::client::endpoint::queue_address;
use crate::client::options::Amqp;
use crate::commands::parsers::parse_body_size;
use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use packhorse_history::body::LEAST_BYTES;
use packhorse_model::Address;
use std::path::PathBuf;

/// Which side to play.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Role {
    /// Producers and consumers
    Both,
    /// Producers only
    Producer,
    /// Consumers only
    Consumer,
}

/// The workload to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Producers send messages and consumers receive them
    Pipe,
    /// Workers move messages between queues, without transactions
    Transform,
    /// Workers move messages in local transactions
    LocalTx,
    /// Workers move messages in XA branches, with two-phase commit
    Xa,
    /// Leave --count XA branches prepared and record them in --log
    Prepare,
    /// Recover the branches that `prepare` left, compare them with --log and commit them
    Recover,
}

/// Loads a broker and measures it.
#[derive(Args, Clone)]
pub(crate) struct Bench {
    /// The workload to run.
    #[arg(long, value_enum, ignore_case = true, default_value_t = Scenario::Pipe)]
    pub(crate) scenario: Scenario,
    /// Which side of the pipe scenario to run
    #[arg(long, value_enum, ignore_case = true, default_value_t = Role::Both)]
    pub(crate) role: Role,
    /// Name or address of an empty queue; may be repeated
    #[arg(long, value_name = "ADDRESS", value_parser = queue_address, default_value = "bench")]
    pub(crate) queue: Vec<String>,
    /// Use N queues, named after --queue with the suffixes -0, -1 and so on
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) queues: Option<u32>,
    /// Number of producer or worker connections, spread over the queues
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(crate) connections: u32,
    /// Number of consumer connections, spread over the queues [default: one per queue]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub(crate) consumers: Option<u32>,
    /// Maximum unconfirmed messages per producer
    #[arg(long, value_name = "N", default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) window: u32,
    /// Link credit per consumer
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) credit: u32,
    /// Total messages per second; latency is measured from the scheduled send time [default: unlimited]
    #[arg(long, value_name = "PER_SECOND")]
    pub(crate) rate: Option<f64>,
    /// Body size, in bytes or with a unit (1KiB); at least 16 bytes
    #[arg(long, value_name = "SIZE", value_parser = parse_body_size, default_value_t = 1024)]
    pub(crate) size: usize,
    /// Stop after N messages, or N transactions in a transactional scenario
    #[arg(long, value_name = "N")]
    pub(crate) count: Option<u64>,
    /// Number of workers, each with its own queue; must be even
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(2..=4096))]
    pub(crate) workers: u32,
    /// Messages per transaction, or unconfirmed messages per worker [default: 100, or 1 with XA]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) batch: Option<u32>,
    /// Messages circulating between each pair of workers [default: 4 times --credit, or enough for `prepare`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(2..=10_000_000))]
    pub(crate) ring: Option<u64>,
    /// File that records the prepared branches
    #[arg(long, value_name = "FILE")]
    pub(crate) log: Option<PathBuf>,
    /// Measurement time, in seconds or with a unit (500ms, 2m) [default: 10, unless --count is given]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds, conflicts_with = "count")]
    pub(crate) time: Option<f64>,
    /// Warm-up time, in seconds or with a unit [default: 2, or 0 with --count]
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    pub(crate) warmup: Option<f64>,
    /// Whether messages survive a crash of the broker
    #[arg(long, value_name = "BOOL", default_value_t = true, action = clap::ArgAction::Set, num_args = 0..=1, default_missing_value = "true")]
    #[arg(value_parser = BoolishValueParser::new())]
    pub(crate) durable: bool,
    /// Run ID; separate producer and consumer processes must use the same one [default: random with --role both]
    #[arg(long, value_name = "N")]
    pub(crate) run: Option<u64>,
    /// Record client histories in this directory, for `packhorse checker`
    #[arg(long, value_name = "DIR")]
    pub(crate) history: Option<PathBuf>,
    /// Print the result as one JSON object
    #[arg(long)]
    pub(crate) json: bool,
    /// Do not print progress to standard error
    #[arg(long)]
    pub(crate) quiet: bool,
    /// Go on for so many seconds after the measured ones.
    #[arg(long, hide = true, default_value_t = 0.0, value_parser = parse_seconds)]
    pub(crate) cooldown: f64,
    /// Take orders from standard input; see `control`.
    #[arg(long, hide = true)]
    pub(crate) control: bool,
    #[command(flatten)]
    pub(crate) amqp: Amqp,
}

/// Parses a duration into seconds. A number without a unit is seconds.
fn parse_seconds(text: &str) -> Result<f64, String> {
    text.parse()
        .or_else(|_| packhorse_runtime::parse_duration(text).map(|duration| duration.as_secs_f64()))
}

/// Appends a number to the queue name in `address`. The notation is kept, because other brokers may
/// require it.
fn numbered(address: &str, n: u32) -> String {
    match Address::parse(address) {
        Ok(Address::Queue(name)) if address == format!("{name}::{name}") => {
            format!("{name}-{n}::{name}-{n}")
        }
        _ => format!("{address}-{n}"),
    }
}

impl Bench {
    /// Validates the arguments, and fills in the defaults that depend on other arguments.
    pub(super) fn checked(self) -> Result<Bench, End> {
        if self.size < LEAST_BYTES {
            let size = self.size;
            return Err(End::Usage(format!(
                "--size {size}: must be at least {LEAST_BYTES} bytes, to hold the identity of the message"
            )));
        }
        if self.rate.is_some_and(|rate| !(rate > 0.0 && rate <= 1e7)) {
            return Err(End::Usage(
                "--rate must be above 0 and at most 10000000 messages per second".into(),
            ));
        }
        for (name, value) in [
            ("time", self.time),
            ("warmup", self.warmup),
            ("cooldown", Some(self.cooldown)),
        ] {
            if value.is_some_and(|seconds| !(0.0..=1e6).contains(&seconds)) {
                return Err(End::Usage(format!(
                    "--{name} must be from 0 to 1000000 seconds"
                )));
            }
        }

        match self.scenario {
            Scenario::Pipe => self.checked_pipe(),
            _ => self.checked_moving(),
        }
    }

    fn checked_pipe(mut self) -> Result<Bench, End> {
        if let Some(queues) = self.queues {
            let [base] = self.queue.as_slice() else {
                return Err(End::Usage("--queues requires exactly one --queue".into()));
            };
            self.queue = (0..queues).map(|n| numbered(base, n)).collect();
        }

        let queues = self.queue.len() as u32;
        let consumers = *self.consumers.get_or_insert(queues);
        for (flag, count, unused_by) in [
            ("consumers", consumers, Role::Producer),
            ("connections", self.connections, Role::Consumer),
        ] {
            if self.role != unused_by && count < queues {
                let rule = format!(
                    "--{flag} must be at least the number of queues ({queues}), got {count}"
                );
                return Err(End::Usage(rule));
            }
        }

        if self.role == Role::Consumer && self.count.is_none() && !self.control {
            return Err(End::Usage("--role consumer requires --count".into()));
        }
        Ok(self)
    }

    /// Like [`Bench::checked`], for the scenarios in which workers move messages.
    fn checked_moving(mut self) -> Result<Bench, End> {
        let usage = |why: &str| Err(End::Usage(why.into()));
        if self.role != Role::Both || self.rate.is_some() || self.history.is_some() {
            return usage("--role, --rate and --history apply only to the scenario `pipe`");
        }
        if !self.workers.is_multiple_of(2) {
            return usage("--workers must be even, because workers run in pairs");
        }

        if let [base] = self.queue.as_slice() {
            self.queue = (0..self.workers).map(|n| numbered(base, n)).collect();
        }
        if self.queue.len() != self.workers as usize {
            return usage("--queue must be given once, or once for each worker");
        }
        self.connections = self.connections.min(self.workers);

        let uses_xa = matches!(
            self.scenario,
            Scenario::Xa | Scenario::Prepare | Scenario::Recover
        );
        let batch = *self.batch.get_or_insert(if uses_xa { 1 } else { 100 });

        let leaves_prepared = matches!(self.scenario, Scenario::Prepare | Scenario::Recover);
        let mut ring = 4 * u64::from(self.credit.max(batch));
        if leaves_prepared {
            let (Some(count), Some(_)) = (self.count, &self.log) else {
                return usage("`prepare` and `recover` need --count and --log");
            };
            ring = 2 * count.div_ceil(u64::from(self.workers)) * u64::from(batch);
        }
        let ring = *self.ring.get_or_insert(ring.max(2));
        if ring / 2 < u64::from(batch) {
            return usage("--ring must be at least twice --batch");
        }
        Ok(self)
    }

    /// Returns the phases of a run that begins at `start_ns`.
    pub(super) fn span(&self, start_ns: u64) -> Span {
        let default_warmup = if self.count.is_some() { 0.0 } else { 2.0 };
        let from_ns = start_ns + clock::ns(self.warmup.unwrap_or(default_warmup));
        let to_ns = if self.count.is_some() {
            u64::MAX
        } else {
            from_ns + clock::ns(self.time.unwrap_or(10.0))
        };

        Span {
            start_ns,
            from_ns,
            to_ns,
            stop_ns: to_ns.saturating_add(clock::ns(self.cooldown)),
        }
    }

    /// Which queue the producer or consumer of this number uses.
    pub(super) fn queue_of(&self, number: u32) -> usize {
        number as usize % self.queue.len()
    }

    /// Returns when a producer's message is due under `--rate`. The producers take turns.
    pub(super) fn due_ns(&self, start_ns: u64, link: u32, sequence: u64) -> Option<u64> {
        let rate = self.rate?;
        let place = sequence * u64::from(self.connections) + u64::from(link);
        Some(start_ns + (place as f64 * 1e9 / rate) as u64)
    }

    /// Returns how many messages a producer sends.
    pub(super) fn quota(&self, link: u32) -> u64 {
        self.part(link, self.connections)
    }

    /// Returns one link's share of `--count`, or `u64::MAX` without a count.
    pub(super) fn part(&self, link: u32, links: u32) -> u64 {
        let Some(count) = self.count else {
            return u64::MAX;
        };

        let links = u64::from(links);
        let takes_remainder = u64::from(link) < count % links;
        count / links + u64::from(takes_remainder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    fn parse(line: &str) -> Result<Bench, String> {
        let words = std::iter::once("bench").chain(line.split_whitespace());
        let bench = Line::try_parse_from(words)
            .map_err(|e| e.to_string())?
            .bench;
        bench.checked().map_err(|end| match end {
            End::Usage(why) => why,
            _ => "something else".into(),
        })
    }

    #[test]
    fn queues_are_numbered_and_links_spread_over_them() {
        let bench = parse("--queue q --queues 3 --connections 7").unwrap();
        assert_eq!(bench.queue, ["q-0", "q-1", "q-2"]);
        assert_eq!(
            (bench.queue_of(0), bench.queue_of(5), bench.consumers),
            (0, 2, Some(3))
        );
    }

    #[test]
    fn sizes_and_durations_take_units() {
        let bench = parse("--size 2KiB --time 2m --warmup 500ms --durable no --role BOTH").unwrap();
        assert_eq!(
            (bench.size, bench.time, bench.warmup, bench.durable),
            (2048, Some(120.0), Some(0.5), false)
        );
    }

    #[test]
    fn numbering_keeps_the_notation_of_an_address() {
        assert_eq!(
            ["/queues/q", "q::q"].map(|address| numbered(address, 1)),
            ["/queues/q-1", "q-1::q-1"]
        );
    }

    #[test]
    fn a_count_is_shared_out_to_the_last_message() {
        let bench = parse("--connections 3 --count 10").unwrap();
        assert_eq!(
            (0..3).map(|link| bench.quota(link)).collect::<Vec<_>>(),
            [4, 3, 3]
        );
    }

    #[test]
    fn a_schedule_interleaves_the_links() {
        let bench = parse("--connections 2 --rate 1000").unwrap();
        let due: Vec<_> = [(0, 0), (1, 0), (0, 1)]
            .map(|(link, seq)| bench.due_ns(5, link, seq))
            .into();
        assert_eq!(due, [Some(5), Some(1_000_005), Some(2_000_005)]);
    }

    #[test]
    fn a_span_has_a_warm_up_a_window_and_a_rest() {
        let bench = parse("--time 3 --warmup 1 --cooldown 0.5").unwrap();
        let span = bench.span(0);
        assert_eq!(
            (span.from_ns, span.to_ns, span.stop_ns),
            (1_000_000_000, 4_000_000_000, 4_500_000_000)
        );
        assert!(
            !span.is_measured(999_999_999)
                && span.is_measured(1_000_000_000)
                && !span.is_measured(4_000_000_000)
        );
        assert_eq!(
            parse("--count 5").unwrap().span(7),
            Span {
                start_ns: 7,
                from_ns: 7,
                to_ns: u64::MAX,
                stop_ns: u64::MAX
            }
        );
    }

    #[test]
    fn each_worker_has_a_queue_and_a_ring_has_enough_for_all_that_is_prepared() {
        let bench = parse("--scenario local-tx --queue q --workers 4").unwrap();
        assert_eq!(
            (bench.queue.len(), bench.batch, bench.ring),
            (4, Some(100), Some(4000))
        );
        let bench = parse("--scenario prepare --workers 4 --count 10 --batch 3 --log x").unwrap();
        assert_eq!(
            (bench.ring, bench.part(0, 4), bench.part(3, 4)),
            (Some(18), 3, 2)
        );
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        for line in [
            "--size 15",
            "--rate 0",
            "--rate -5",
            "--queue a --queue b --queues 2 --connections 2",
            "--queues 3",
            "--queues 3 --connections 3 --consumers 2",
            "--role consumer",
            "--time -1",
            "--count 5 --time 5",
            "--scenario xa --workers 3",
            "--scenario xa --role producer",
            "--scenario xa --rate 5",
            "--scenario local-tx --queue a --queue b",
            "--scenario local-tx --ring 100",
            "--scenario prepare --count 5",
            "--scenario recover --log x",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
