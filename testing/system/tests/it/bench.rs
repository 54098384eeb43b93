//! `packhorse bench` against a real broker: what it counts, what it finds wrong, how it ends.

use crate::common::{Broker, packhorse};
use packhorse_test_support::{Log, serve};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Output, Stdio};

fn parse(text: &str) -> Value {
    serde_json::from_str(text.trim()).unwrap()
}

/// Returns the JSON that a command has printed.
fn report_of(output: &Output) -> Value {
    parse(std::str::from_utf8(&output.stdout).unwrap())
}

/// Runs a line that must succeed, with `--history` and a folder at its end.
fn run_with_history(broker: &Broker, line: &str, folder: &Path) -> String {
    let mut words = Vec::from_iter(line.split(' '));
    words.extend(["--history", folder.to_str().unwrap()]);
    broker.done(&words)
}

#[test]
fn both_sides_agree_on_every_message() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    for words in [
        "bench --count 3000 --queue a",
        "bench --count 3000 --queue b --queues 3 --connections 7 --consumers 5 --window 4",
        "bench --count 400 --queue c --rate 4000 --connections 2",
        "bench --count 300 --queue d --size 100000 --window 50",
        "bench --count 2000 --queue e --size 16 --durable=false --credit 3",
    ] {
        let report = parse(&broker.done_line(&format!("{words} --json --quiet")));

        let count: u64 = words.split(' ').nth(2).unwrap().parse().unwrap();
        assert_eq!(report["producer"]["total"], count, "{words}");
        assert_eq!(report["consumer"]["total"], count, "{words}");
        assert_eq!(report["violations"], 0, "{words}: {report}");
        assert_eq!(report["producer"]["confirm_us"]["count"], count, "{words}");
        assert_eq!(
            report["consumer"].get("end_to_end_us").is_some(),
            words.contains("--rate"),
            "{words}"
        );
    }

    for queue in ["a", "b-0", "b-1", "b-2", "c", "d", "e"] {
        assert_eq!(broker.queue(queue)["depth"], 0, "{queue}");
    }
}

#[test]
fn only_an_unoptimized_broker_warns_at_its_start_and_in_a_load_run() {
    let dir = tempfile::tempdir().unwrap();
    let log = dir.path().join("broker.log");
    let ready_file = dir.path().join("ready.json");

    let mut command = serve(dir.path(), &["--log-level", "warn"]);
    command.arg("--ready-file").arg(&ready_file);
    let broker = Broker::spawn_logging(&mut command, &ready_file, Log::File(log.clone()));

    let run = broker.run(&["bench", "--count", "10", "--connections", "2"]);
    assert!(run.status.success());

    let logged = std::fs::read_to_string(log).unwrap();
    let printed = String::from_utf8(run.stderr).unwrap();
    let expected = usize::from(packhorse_runtime::IS_UNOPTIMIZED);
    for text in [logged, printed] {
        let warnings = text.matches("broker is unoptimized").count();
        assert_eq!(warnings, expected, "{text}");
    }
}

#[test]
fn a_span_counts_what_happens_within_it() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);

    let report =
        parse(&broker.done_line("bench --time 0.4 --warmup 0.2 --rate 1000 --json --quiet"));
    // By their due times, whatever the machine is busy with.
    assert_eq!(report["producer"]["counted"], 400, "{report}");
    assert_eq!(report["producer"]["total"], 600, "{report}");
    assert_eq!(report["consumer"]["counted"], 400, "{report}");

    let text = broker.done(&["bench", "--count", "10"]);
    assert!(
        text.contains("10 confirmed in") && text.contains("p99.99"),
        "{text}"
    );
    assert!(
        text.ends_with("every message once, in order, unchanged\n"),
        "{text}"
    );
}

#[test]
fn a_message_that_comes_twice_is_a_violation_and_exit_1() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let side = |role: &str, count: &str| {
        broker.run_line(&format!(
            "bench --role {role} --run 5 --count {count} --json --quiet"
        ))
    };

    // A producer that begins again sends the same messages once more.
    assert!(side("producer", "5").status.success());
    assert!(side("producer", "10").status.success());

    let output = side("consumer", "10");
    assert_eq!(output.status.code(), Some(1));
    let report = report_of(&output);
    assert_eq!(report["violations"], 5, "{report}");
    assert_eq!(
        report["consumer"]["violations"]["duplicated"], 5,
        "{report}"
    );
    assert_eq!(
        report["consumer"]["violations_told"][0],
        "message 0/0 was received twice"
    );
}

#[test]
fn what_is_not_of_this_run_is_left_where_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    broker.done(&["send", "q", "somebody's"]);

    let output = broker.run_line("bench --role consumer --queue q --count 1 --quiet");
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&output.stderr)
            .contains("q holds messages that this run did not send")
    );
    assert_eq!(
        broker.done(&["receive", "q", "--count", "1"]),
        "somebody's\n"
    );
}

#[test]
fn a_history_can_be_written_beside() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let folder = dir.path().join("history");
    run_with_history(&broker, "bench --count 100 --quiet", &folder);

    for (side, kind) in [("producer", "sent_ok"), ("consumer", "recv")] {
        let text = std::fs::read_to_string(folder.join(format!("{side}.jsonl"))).unwrap();
        let events = text
            .lines()
            .map(parse)
            .filter(|event| event["event"] == kind)
            .count();
        assert_eq!(events, 100, "{side}");
    }
}

#[test]
fn a_run_judges_its_own_history_and_says_how_much_of_it() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let folder = dir.path().join("history");

    let line =
        "bench --count 1000 --queues 2 --connections 3 --consumers 4 --credit 50 --json --quiet";
    let report = parse(&run_with_history(&broker, line, &folder));
    let history = &report["history"];
    assert_eq!(history["violations_total"], 0, "{history}");

    // All that was confirmed was looked for in queues that were seen empty; somebody looked for what is stuck.
    for (invariant, count) in [("I1", 1000), ("I2", 1000), ("I5", 1000)] {
        assert_eq!(
            history["judged"][invariant], count,
            "{invariant}: {history}"
        );
    }
    assert!(history["judged"]["I9"].as_u64() > Some(0), "{history}");

    let report = run_with_history(&broker, "bench --count 10 --quiet --queue other", &folder);
    assert!(report.contains("checker   checked I1 10, "), "{report}");

    // One side alone has half of a history.
    let line = "bench --role producer --run 3 --count 1 --json --quiet --queue half";
    let report = parse(&run_with_history(&broker, line, &folder));
    assert!(report.get("history").is_none(), "{report}");
}

#[test]
fn a_message_that_is_missing_in_a_history_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let folder = dir.path().join("history");
    run_with_history(&broker, "bench --count 100 --quiet", &folder);

    let [producer, consumer] = ["producer.jsonl", "consumer.jsonl"].map(|name| folder.join(name));
    let text = std::fs::read_to_string(&consumer).unwrap();
    let check = |without: &dyn Fn(&Value) -> bool| {
        let kept: Vec<&str> = text.lines().filter(|line| !without(&parse(line))).collect();
        std::fs::write(&consumer, kept.join("\n") + "\n").unwrap();

        let mut command = packhorse();
        let output = command
            .args(["checker", "--json"])
            .args([&producer, &consumer])
            .output()
            .unwrap();
        (output.status.code(), report_of(&output))
    };
    assert_eq!(check(&|_| false).0, Some(0));

    let (code, report) = check(&|event| event["sequence"] == 42);
    assert_eq!(code, Some(1), "{report}");
    assert_eq!(report["invariants"]["I1"], 1, "{report}");
    assert_eq!(report["violations_total"], 1, "{report}");

    // Nobody saw the queue empty: then nobody knows.
    let (code, report) = check(&|event| event["sequence"] == 42 || event["event"] == "drained");
    assert_eq!(code, Some(0), "{report}");
    assert_eq!(report["totals"]["not_judged_for_loss"], 1, "{report}");
}

/// A side of a run that a driver commands.
struct Side {
    child: Child,
    answers: std::io::Lines<BufReader<std::process::ChildStdout>>,
}

impl Side {
    fn start(broker: &Broker, role: &str) -> Side {
        let mut command = packhorse();
        command
            .args("bench --control --json --quiet --time 0.2 --warmup 0".split(' '))
            .args(["--role", role])
            .env("PACKHORSE_AMQP", broker.amqp())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());

        let mut child = command.spawn().unwrap();
        let mut answers = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(answers.next().unwrap().unwrap(), "ready");
        Side { child, answers }
    }

    fn order(&mut self, order: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{order}").unwrap();
    }

    fn end(mut self) -> Value {
        let line = self.answers.next().unwrap().unwrap();
        assert!(self.child.wait().unwrap().success(), "{line}");
        parse(&line)
    }
}

#[test]
fn two_processes_run_as_one_when_they_are_told_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let mut consumer = Side::start(&broker, "consumer");
    let mut producer = Side::start(&broker, "producer");
    for side in [&mut consumer, &mut producer] {
        side.order("count");
        assert_eq!(side.answers.next().unwrap().unwrap(), "count 0");
    }

    let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
    let now: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
    let start = format!("start {}", ((now + 0.1) * 1e9) as u64);
    consumer.order(&start);
    producer.order(&start);

    let produced = producer.end();
    let total = produced["producer"]["total"].as_u64().unwrap();
    consumer.order(&format!("expect {total}"));
    let consumed = consumer.end();
    assert_eq!(consumed["consumer"]["total"], total, "{consumed}");
    assert_eq!(consumed["violations"], 0, "{consumed}");
}

#[test]
fn what_workers_move_is_there_once_and_in_order_with_and_without_transactions() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    for (words, messages) in [
        (
            "bench --count 3000 --scenario transform --workers 4 --batch 20",
            3000,
        ),
        // More than goes round, in transactions of which two sessions of a connection have one each.
        (
            "bench --count 101 --scenario local-tx --workers 4 --connections 2 --batch 40 --credit 50",
            4040,
        ),
        (
            "bench --count 301 --scenario xa --workers 6 --connections 3 --credit 10",
            301,
        ),
        (
            "bench --count 50 --scenario xa --workers 2 --batch 7 --credit 10 --size 40000",
            350,
        ),
    ] {
        let report = parse(&broker.done_line(&format!("{words} --json --quiet")));

        let count: u64 = words.split(' ').nth(2).unwrap().parse().unwrap();
        assert_eq!(report["violations"], 0, "{words}: {report}");
        assert_eq!(report["mover"]["total"], count, "{words}");
        assert_eq!(report["mover"]["messages"], messages, "{words}");
        assert_eq!(report["mover"]["confirm_us"]["count"], count, "{words}");

        let workers = report["settings"]["workers"].as_u64().unwrap();
        for worker in 0..workers {
            assert_eq!(
                broker.queue(&format!("bench-{worker}"))["depth"],
                0,
                "{words}"
            );
        }
    }

    let words =
        "bench --scenario local-tx --time 0.3 --warmup 0.1 --workers 2 --batch 10 --credit 20";
    let text = broker.done_line(words);
    assert!(
        text.contains("messages moved") && text.contains("end to answer"),
        "{text}"
    );
    assert!(
        text.ends_with("every message once, in order, unchanged\n"),
        "{text}"
    );
}

#[test]
fn a_message_too_many_among_what_is_moved_is_a_violation_and_exit_1() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    // Left behind by a run of the same number: message 0 of producer 0, which then is there twice.
    broker.done_line("bench --role producer --run 5 --count 1 --queue bench-1 --quiet");

    let words = "bench --scenario local-tx --run 5 --workers 2 --batch 3 --ring 10 --count 1 --json --quiet";
    let output = broker.run_line(words);
    let report = report_of(&output);
    assert_eq!(output.status.code(), Some(1), "{report}");
    assert_eq!(report["mover"]["violations"]["duplicated"], 1, "{report}");
    assert!(
        report["mover"]["violations"]["reordered"].as_u64() > Some(0),
        "{report}"
    );
}

#[test]
fn branches_that_were_prepared_are_all_there_after_a_kill_and_a_wrong_log_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let log = dir.path().join("log");
    let run = |broker: &Broker, scenario: &str| {
        let line = "bench --workers 4 --connections 2 --batch 2 --credit 8 --count 250 --run 9 --json --quiet";
        let mut words = Vec::from_iter(line.split(' '));
        words.extend(["--scenario", scenario, "--log", log.to_str().unwrap()]);

        let output = broker.run(&words);
        (output.status.code(), report_of(&output))
    };

    let (code, report) = run(&broker, "prepare");
    assert_eq!(code, Some(0), "{report}");
    assert_eq!(report["mover"]["total"], 250, "{report}");

    broker.kill();
    let broker = Broker::start(dir.path(), &[]);

    // A branch more in the log: one whose prepare was answered and that is lost.
    let text = std::fs::read_to_string(&log).unwrap();
    assert_eq!(text.lines().count(), 250);
    std::fs::write(&log, format!("{text}1:6c6f7374:31\n")).unwrap();

    let (code, report) = run(&broker, "recover");
    let recover = &report["recover"];
    assert_eq!(code, Some(1), "{report}");
    assert_eq!(recover["answered"], 250, "{report}");
    assert_eq!(recover["missing"], 1, "{report}");

    // All were committed, and each message was there once.
    assert_eq!(report["violations"], 1, "{report}");
    assert_eq!(recover["violations"]["lost"], 0, "{report}");
}
