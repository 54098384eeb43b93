//! The commands that keep running, when a signal comes, or their broker or their messages go.

use super::{bodies, consume, run, start};
use crate::cluster_view::has;
use crate::common::Broker;
use packhorse_test_support::{HANG_TIMEOUT, ReservedPort, Signal, until, wait_for_exit};
use rustix::process::{Pid, kill_process};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

/// Sends Ctrl-C, and returns the exit code.
fn interrupt(mut command: Child) -> Option<i32> {
    kill_process(Pid::from_child(&command), Signal::INT).unwrap();
    wait_for_exit(&mut command, HANG_TIMEOUT).unwrap().code()
}

#[test]
fn ctrl_c_cancels_a_replay() {
    let (_dir, broker) = start();
    run(&broker, "queue create q --retain 1h");
    run(&broker, "queue create small --max-messages 2");
    run(&broker, "send q x --count 5");
    consume(&broker, "q", 5);

    let replay = broker
        .command(&["queue", "replay", "q", "--to", "small"])
        .spawn()
        .unwrap();
    until("the target to fill", || broker.queue("small")["depth"] == 2);
    assert_eq!(interrupt(replay), Some(1));

    has(&run(&broker, "operation list"), "canceled");
    run(&broker, "queue update small --unset max-messages");
    assert_eq!(bodies(&broker, "small"), "x x");
}

#[test]
fn a_replay_fails_if_selected_messages_are_gone_when_their_turn_comes() {
    let (_dir, broker) = start();
    run(&broker, "queue create q --retain 1h");
    run(&broker, "queue create small --max-messages 1");
    // That is more than a replay reads ahead.
    run(&broker, "send q --count 8 --size 512KiB");
    broker.run(&["receive", "q", "--raw", "--count", "8"]);

    let mut replay = broker.command(&["queue", "replay", "q", "--to", "small"]);
    let replay = replay.stderr(Stdio::piped()).spawn().unwrap();
    until("the target to fill", || broker.queue("small")["depth"] == 1);
    run(&broker, "queue erase q --all");
    run(&broker, "queue update small --unset max-messages");

    let output = replay.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    has(
        &String::from_utf8_lossy(&output.stderr),
        "no longer retained",
    );
}

#[test]
fn receive_follows_a_queue_across_a_restart_and_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let port = ReservedPort::any();
    let start = || Broker::start(dir.path(), &["--listen", &port.address().to_string()]);
    let mut broker = start();
    run(&broker, "queue create q");

    let mut follower = broker
        .command(&["receive", "q", "--follow"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
    // A message whose acknowledgement was cut off is printed again.
    let mut send_and_read = |broker: &Broker, body: &str| {
        run(broker, &format!("send q {body}"));
        assert!(
            lines.any(|line| line.unwrap() == body),
            "the command ended before {body}"
        );
    };
    send_and_read(&broker, "first");

    for (signal, body) in [(Signal::TERM, "restarted"), (Signal::KILL, "crashed")] {
        broker.signal(signal);
        broker.wait();
        broker = start();
        send_and_read(&broker, body);
    }

    assert_eq!(interrupt(follower), Some(0));
}
