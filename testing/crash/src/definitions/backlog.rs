//! A backlog that fills the link between the nodes: it is stored on one, and consumed on another.

use super::clients::{Channel, Ports};
use packhorse_test_support::pause;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const MESSAGE_BYTES: usize = 100_000;
const PREFETCH: u16 = 50;
const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// Confirmed messages in a queue of their own. Their consumer ends when this is dropped.
pub(super) struct Backlog {
    queue: String,
    /// The numbers of the messages that have not arrived intact.
    missing: Arc<Mutex<BTreeSet<usize>>>,
}

impl Backlog {
    pub(super) fn publish(node: &Ports, queue: &str, bytes: usize) -> Option<Backlog> {
        let numbers = 0..bytes / MESSAGE_BYTES;
        let mut channel = Channel::open(node)?;
        channel.declare_durable(queue)?;
        channel.publish_all("", queue, numbers.clone().map(body))?;

        Some(Backlog {
            queue: queue.into(),
            missing: Arc::new(Mutex::new(numbers.collect())),
        })
    }

    /// Starts a consumer on a node. It reconnects after each failure.
    pub(super) fn consume(&self, ports: &Arc<[Ports; 3]>, node: usize) {
        let ports = Arc::clone(ports);
        let queue = self.queue.clone();
        let missing = Arc::clone(&self.missing);
        thread::spawn(move || {
            while !missing.lock().unwrap().is_empty() {
                if receive_all(&ports[node], &queue, &missing).is_none() {
                    pause(RECONNECT_DELAY);
                }
            }
        });
    }

    pub(super) fn missing(&self) -> usize {
        self.missing.lock().unwrap().len()
    }
}

impl Drop for Backlog {
    fn drop(&mut self) {
        self.missing.lock().unwrap().clear();
    }
}

fn body(number: usize) -> String {
    let mut body = number.to_string();
    body += &" ".repeat(MESSAGE_BYTES - body.len());
    body
}

fn receive_all(node: &Ports, queue: &str, missing: &Mutex<BTreeSet<usize>>) -> Option<()> {
    let mut channel = Channel::open(node)?;
    channel.consume(queue, PREFETCH)?;

    while !missing.lock().unwrap().is_empty() {
        let received = channel.receive()?;
        if let Some((number, _)) = received.split_once(' ')
            && let Ok(number) = number.parse()
            && received == body(number)
        {
            missing.lock().unwrap().remove(&number);
        }
    }
    Some(())
}
