//! A stock JMS client with its own failover, which sends to itself every 10 ms.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant, UNIX_EPOCH};

pub(crate) const QPID_JMS: &str = "Qpid JMS";
const GUIDE: &str = include_str!("../../../docs/operations/high-availability.md");
const TIMEOUT: Duration = Duration::from_secs(300);

/// A message that came back to its sender.
#[derive(Clone, Copy)]
pub(crate) struct RoundTrip {
    pub(crate) created: Instant,
    pub(crate) received: Instant,
}

/// The round trips of a running client, which ends when this is dropped.
pub(crate) struct RoundTrips {
    receiver: Receiver<RoundTrip>,
    process: Option<Child>,
}

/// Returns the URL that the manual recommends for a client, with the hosts `one` and `two`.
pub(crate) fn recommended_url(client: &str) -> Result<&'static str, String> {
    GUIDE
        .lines()
        .find(|line| line.contains(client) && line.contains("://one:"))
        .and_then(|row| row.split('`').nth(1))
        .ok_or_else(|| format!("the manual has no URL for {client}"))
}

impl RoundTrips {
    /// Starts Qpid JMS or activemq-client, depending on the URL.
    pub(crate) fn of_jms(url: &str, queue: &str) -> Result<RoundTrips, String> {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/classic");
        let mut process = Command::new(script)
            .args(["round-trips", url, queue])
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| format!("cannot run {script}: {error}"))?;

        let output = process.stdout.take().expect("the output is piped");
        let (sender, receiver) = channel();
        std::thread::spawn(move || forward(output, &sender));

        Ok(RoundTrips {
            receiver,
            process: Some(process),
        })
    }

    /// Collects the round trips of a client in this process. The client must end when its sender is disconnected.
    pub(crate) fn of_thread(receiver: Receiver<RoundTrip>) -> RoundTrips {
        RoundTrips {
            receiver,
            process: None,
        }
    }

    /// Waits for the first message that the client created at `since` or later. Returns when it was received.
    pub(crate) fn await_next(&self, since: Instant) -> Result<Instant, String> {
        loop {
            let trip = self
                .receiver
                .recv_timeout(TIMEOUT)
                .map_err(|error| format!("a client has stopped working: {error}"))?;
            if trip.created >= since {
                return Ok(trip.received);
            }
        }
    }

    /// Returns the longest wait for a new message that begins between `from` and `until`.
    pub(crate) fn longest_wait(&self, from: Instant, until: Instant) -> Result<Duration, String> {
        let mut longest = Duration::ZERO;
        let mut since = from;
        while since <= until {
            let received = self.await_next(since)?;
            longest = longest.max(received - since);
            since = received;
        }
        Ok(longest)
    }
}

impl Drop for RoundTrips {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The client prints the creation time of each message that it receives, in milliseconds since 1970.
fn forward(output: ChildStdout, sender: &Sender<RoundTrip>) {
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        let Ok(created_ms) = line.parse() else {
            return;
        };

        let received = Instant::now();
        let timestamp = UNIX_EPOCH + Duration::from_millis(created_ms);
        let created = received - timestamp.elapsed().unwrap_or_default();
        if sender.send(RoundTrip { created, received }).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_message_ends_a_wait() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);

        // The second message is a redelivery, and the client still cannot send then.
        let (sender, receiver) = channel();
        for (created_ms, received_ms) in [(10, 12), (10, 500), (900, 912), (920, 1001)] {
            let trip = RoundTrip {
                created: at(created_ms),
                received: at(received_ms),
            };
            sender.send(trip).unwrap();
        }
        drop(sender);

        let client = RoundTrips::of_thread(receiver);
        let longest = client.longest_wait(start, at(1000));
        assert_eq!(longest, Ok(Duration::from_millis(900)));
        assert!(client.await_next(at(1001)).is_err());
    }
}
