//! Pipes, full devices and binary data on the standard streams.

use crate::common::Broker;
use rustix::event::{PollFd, PollFlags, poll};
use std::fs::File;
use std::io::{Read, Write};
use std::process::Stdio;

fn full_device() -> Stdio {
    File::options()
        .write(true)
        .open("/dev/full")
        .unwrap()
        .into()
}

/// A pipe whose reader has exited.
fn closed_pipe() -> Stdio {
    let (_, writer) = std::io::pipe().unwrap();
    // A process that another test is starting may hold a copy of the read end for a moment.
    poll(&mut [PollFd::new(&writer, PollFlags::empty())], None).unwrap();
    writer.into()
}

#[test]
fn receive_into_a_pipe_removes_only_what_was_read() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    for (queue, size, flags, bytes_read, removed) in [
        ("nothing", "1", &[][..], 0, 0),
        ("one", "1", &[], 2, 1),
        ("waiting", "1", &["--timeout", "1h"], 6, 3),
        ("all", "1", &["--timeout", "1h"], 40, 20),
        ("partial", "10", &["--raw"], 25, 2),
        ("large", "100kB", &[], 190_000, 1),
    ] {
        broker.done(&["send", queue, "--size", size, "--count", "20"]);
        let mut command = broker.command(&["receive", queue]);
        let mut child = command
            .args(flags)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();

        let mut reader = child.stdout.take().unwrap();
        reader.read_exact(&mut vec![0; bytes_read]).unwrap();
        if removed < 20 {
            // Leave unread output in the pipe.
            poll(&mut [PollFd::new(&reader, PollFlags::IN)], None).unwrap();
        }
        drop(reader);

        let output = child.wait_with_output().unwrap();
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{queue}: {output:?}"
        );

        let rest = broker.done(&["receive", queue, "--json"]);
        let with_count = |count| rest.matches(&format!("\"delivery_count\":{count}")).count();
        // The reader may have seen a part of the message that was in the pipe.
        let flagged = usize::from(removed < 20);
        assert_eq!(
            [0, 1].map(with_count),
            [20 - removed - flagged, flagged],
            "{queue}"
        );
    }
}

#[test]
fn raw_output_equals_the_input() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    let binary: Vec<u8> = (0..=255).cycle().take(1000).collect();
    for body in [&binary[..], b"text\n", b"", &binary.repeat(1500)] {
        let mut child = broker
            .command(&["send", "q", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(body).unwrap();
        assert!(child.wait().unwrap().success());

        assert!(
            broker.run(&["receive", "q", "--raw"]).stdout == body,
            "{} bytes",
            body.len()
        );
        assert_eq!(broker.queue("q")["depth"], 0);
    }
}

#[test]
fn a_full_device_is_an_error_and_a_closed_pipe_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(dir.path(), &[]);
    broker.done(&["tx", "prepare", "1:aa:", "--send", "t=x"]);

    for line in [
        "--help",
        "help send",
        "--version",
        "version --json",
        "completions zsh",
        "completions fish",
        "config show",
        "config check /dev/null",
        "status",
        "status --json",
        "queue create r",
        "queue purge r",
        "queue list",
        "queue show r",
        "tx list",
        "tx show 1:aa:",
        "send q x",
        "receive q",
        "receive q --count 2",
        "bench --count 1 --quiet",
    ] {
        let words: Vec<_> = line.split(' ').collect();
        let output = broker
            .command(&words)
            .stdout(full_device())
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
        assert!(
            output
                .stderr
                .starts_with(b"packhorse: cannot write to standard output: No space"),
            "{line}: {output:?}"
        );

        let output = broker
            .command(&words)
            .stdout(closed_pipe())
            .output()
            .unwrap();
        assert!(
            output.status.success() && output.stderr.is_empty(),
            "{line}: {output:?}"
        );
    }

    let received = broker.done(&["receive", "q", "--json"]);
    let with_count = |count| {
        received
            .matches(&format!("\"delivery_count\":{count}"))
            .count()
    };
    assert_eq!(
        [0, 1].map(with_count),
        [1, 1],
        "only the message that was being written is flagged"
    );

    for (line, code) in [
        ("queue show none", 1),
        ("nonsense", 2),
        ("send", 2),
        ("config show --set a=b", 64),
    ] {
        for stderr in [full_device(), closed_pipe()] {
            let output = broker
                .command(&[])
                .args(line.split(' '))
                .stderr(stderr)
                .output()
                .unwrap();
            assert_eq!(output.status.code(), Some(code), "{line}");
        }
    }
}
