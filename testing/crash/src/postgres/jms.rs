//! A Qpid JMS application that knows only the first holder, and finds the others in `failover-server-list`.

use crate::transact::Figures;
use crate::{Books, Receipt};
use packhorse_test_support::binary;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// The running application. It is killed when dropped.
pub struct Jms {
    child: Child,
    lines: Receiver<String>,
    confirmed: u64,
    received: Vec<Receipt>,
}

impl Jms {
    /// Starts the application, after installing the client if necessary. It gives up on a silent broker after
    /// `timeout_ms`.
    pub fn start(holder: SocketAddr, timeout_ms: u64) -> Jms {
        let driver = binary().with_file_name("packhorse-interop");
        let prepared = Command::new(driver)
            .args(["--prepare", "qpid-jms", "--with-arguments"])
            .output();
        let prepared = prepared.expect("run `cargo build -p packhorse-interop` first");
        assert!(
            prepared.status.success(),
            "{}",
            String::from_utf8_lossy(&prepared.stderr)
        );

        let words: Vec<_> = prepared.stdout.lines().map_while(Result::ok).collect();
        let [java, options @ .., _main_class] = &words[..] else {
            panic!("not a Java command: {words:?}")
        };

        let url = format!(
            "failover:(amqp://{holder})?failover.maxReconnectDelay=100&failover.nested.amqp.idleTimeout={timeout_ms}\
             &jms.connectTimeout={timeout_ms}"
        );
        let mut command = Command::new(java);
        let mut child = command
            .args(options)
            .args(["Failover", &url])
            .stdout(Stdio::piped())
            .spawn()
            .expect("Java runs");

        let output = BufReader::new(child.stdout.take().expect("piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        Jms {
            child,
            lines,
            confirmed: 0,
            received: Vec::new(),
        }
    }

    fn record(&mut self, line: &str) {
        match line
            .split(' ')
            .skip(1)
            .map(str::parse)
            .collect::<Result<Vec<u64>, _>>()
            .as_deref()
        {
            Ok(&[number]) => self.confirmed = number + 1,
            Ok(&[number, count]) => self.received.push(Receipt {
                producer: 0,
                number,
                deliveries: count as u32 - 1,
                life: 0,
                acknowledged: false,
            }),
            _ => panic!("Qpid JMS printed {line:?}"),
        }
    }

    /// Waits for a message that is sent after this call, and returns its number.
    pub fn await_progress(&mut self) -> u64 {
        while let Ok(line) = self.lines.try_recv() {
            self.record(&line);
        }

        let wanted = self.confirmed + 10;
        let deadline = Instant::now() + Duration::from_secs(180);
        while self.received.last().is_none_or(|last| last.number < wanted) {
            let left = deadline
                .checked_duration_since(Instant::now())
                .expect("Qpid JMS must receive");
            self.record(
                &self
                    .lines
                    .recv_timeout(left)
                    .expect("Qpid JMS must keep working"),
            );
        }
        wanted
    }

    /// Adds every loss, unflagged duplicate and change of order to `figures`.
    pub fn finish(mut self, figures: &mut Figures) {
        let due = self.await_progress();
        let sent = (0..=self.confirmed).map(|number| number <= due).collect();
        let books = Books {
            sent: [(0, sent)].into(),
            received: std::mem::take(&mut self.received),
            orderly: Vec::new(),
        };
        figures.count("Qpid JMS messages", due + 1);
        figures.found.extend(
            books
                .judge()
                .iter()
                .take(10)
                .map(|line| format!("Qpid JMS: {line}")),
        );
    }
}

impl Drop for Jms {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
