//! Runs the example programs against a real broker, which `cargo build` must have built.
//! `documented_interface` only has to compile.

mod documented_interface;
mod xa;

use packhorse_crash::Broker;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

/// A running example, which is killed when dropped.
struct Example {
    child: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Example {
    fn start(name: &str, arguments: &[&str]) -> Example {
        let path = std::env::current_exe()
            .unwrap()
            .with_file_name("../examples")
            .join(name);
        let child = Command::new(&path)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn();
        let mut child = child
            .unwrap_or_else(|error| panic!("{}: {error}; build with --examples", path.display()));
        Example {
            output: BufReader::new(child.stdout.take().unwrap()).lines(),
            child,
        }
    }

    fn type_line(&mut self, line: &str) {
        writeln!(self.child.stdin.as_ref().unwrap(), "{line}").unwrap();
    }

    fn next_line(&mut self) -> String {
        self.output
            .next()
            .expect("the example is still running")
            .unwrap()
    }

    /// Ends the input, expects success, and returns the remaining output.
    fn finish(mut self) -> Vec<String> {
        self.child.stdin = None;
        let lines = self.output.by_ref().map(Result::unwrap).collect();
        assert!(self.child.wait().unwrap().success(), "{lines:?}");
        lines
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn url(broker: &Broker) -> String {
    format!("amqp://{}", broker.amqp())
}

#[tokio::main(flavor = "current_thread")]
async fn send(broker: &Broker, queue: &str, bodies: &[String]) {
    let connection = packhorse_client::connect(url(broker)).await.unwrap();
    let session = connection.session().await.unwrap();
    let producer = session.producer(queue).await.unwrap();
    producer.send_all(bodies).await.unwrap();
    drop(producer);
    drop(session);
    connection.close().await.unwrap();
}

/// Waits until a queue holds as many messages as expected, all ready, and compares them in order.
#[tokio::main(flavor = "current_thread")]
async fn assert_queue(broker: &Broker, queue: &str, expected: &[String]) {
    broker.until(
        &format!("{queue} holds {} messages", expected.len()),
        |broker| {
            ["depth", "ready"]
                .iter()
                .all(|counter| broker.queue(queue)[counter] == expected.len())
        },
    );

    let connection = packhorse_client::connect(url(broker)).await.unwrap();
    let browser = connection
        .session()
        .await
        .unwrap()
        .browser(queue)
        .await
        .unwrap();
    for body in expected {
        assert_eq!(browser.next().await.unwrap().unwrap().text().unwrap(), body);
    }
    connection.close().await.unwrap();
}

#[test]
fn work_queue_does_each_job_once_and_dead_letters_the_invalid_one() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let lines = Example::start("work_queue", &[&url(&broker)]).finish();

    let mut results: Vec<_> = lines
        .iter()
        .map(|line| line.split_once(": ").unwrap().1)
        .collect();
    results.sort_unstable();
    let expected = [(1, 1), (2, 1), (3, 2), (5, 1), (6, 1)];
    assert_eq!(
        results,
        expected.map(|(n, attempt)| format!("{n} squared is {} (attempt {attempt})", n * n))
    );
    assert_queue(&broker, "DLQ", &["four".into()]);
    assert_queue(&broker, "jobs", &[]);
}

#[test]
fn pipeline_invoices_each_order_once_and_in_order_although_it_is_killed() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let orders: Vec<_> = (0..2_050).map(|number| format!("order {number}")).collect();
    send(&broker, "orders", &orders);
    assert_eq!(
        Example::start("pipeline", &[&url(&broker)]).next_line(),
        "committed 100 invoices"
    );
    broker.kill();

    let broker = Broker::start(dir.path(), &[]);
    Example::start("pipeline", &[&url(&broker)]).finish();
    let invoices: Vec<_> = orders
        .iter()
        .map(|order| format!("invoice for {order}"))
        .collect();
    assert_queue(&broker, "invoices", &invoices);
    assert_queue(&broker, "orders", &[]);
}

#[test]
fn failover_continues_at_the_second_broker() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    // On an address of its own, so that no other test's broker can take over the port.
    let first = Broker::start(dirs[0].path(), &["--listen", "127.0.0.2:0"]);
    let second = Broker::start(dirs[1].path(), &[]);
    let mut example = Example::start(
        "failover",
        &[&format!("failover:({},{})", url(&first), url(&second))],
    );

    example.type_line("before");
    assert_eq!(
        example.next_line(),
        format!("confirmed by {}", first.amqp())
    );

    first.kill();
    example.type_line("after");
    assert_eq!(
        example.finish(),
        [format!("confirmed by {}", second.amqp())]
    );

    assert_queue(&second, "events", &["after".into()]);
    assert_queue(
        &Broker::start(dirs[0].path(), &[]),
        "events",
        &["before".into()],
    );
}

#[test]
fn publish_subscribe_gives_each_subscription_its_messages() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let mut lines = Example::start("publish_subscribe", &[&url(&broker)]).finish();

    lines.sort_unstable();
    assert_eq!(
        lines,
        [
            "archive: race postponed",
            "archive: rain at noon",
            "ticker: race postponed"
        ]
    );
}
