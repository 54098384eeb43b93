//! A node without any process is adopted by a child of a survivor. The child holds the node like
//! any other process, but accepts no clients. Its messages reach consumers by lanes, and its
//! branches are decided by forwarded requests.

use super::launch::Launcher;
use crate::exit::ExitReason;
use crate::relaunch::Start;
use crate::signals;
use packhorse_broker::Alarm;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::process::{Child, Stdio};
use std::sync::{Mutex, MutexGuard};

const ANY_LOOPBACK_PORT: &str = "127.0.0.1:0";

/// The running children, by the names of their nodes.
#[derive(Default)]
pub(super) struct Adopters(Mutex<BTreeMap<String, Child>>);

impl Adopters {
    fn children(&self) -> MutexGuard<'_, BTreeMap<String, Child>> {
        self.0.lock().expect("a panic ends the process")
    }

    pub(super) fn reap(&self) {
        self.children()
            .retain(|node, child| match child.try_wait() {
                Ok(Some(status)) => {
                    tracing::info!("the adopter of node {node:?} has ended with {status}");
                    false
                }
                _ => true,
            });
    }

    /// Returns an alarm for each child, because its peers see an adopted node as healthy.
    pub(super) fn alarms(&self) -> Vec<Alarm> {
        let alarm = |(node, child): (&String, &Child)| Alarm {
            code: "node-adopted",
            text: format!(
                "node {node:?} is down, and this broker has adopted it in process {}; its messages move to consumers, \
                 and its queues can be managed from any node; start the node again",
                child.id()
            ),
        };
        self.children().iter().map(alarm).collect()
    }

    pub(super) fn kill_all(&self) {
        for mut child in std::mem::take(&mut *self.children()).into_values() {
            // A child that cannot be killed still stops when its input closes.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// Starts an adopter unless one is running. If several survivors do so, all but the winner of the
/// lease end again.
pub(super) fn adopt(launcher: &Launcher, node: &str, has_tls: bool) {
    let settings = [
        ("broker.name", node),
        ("broker.shards", "1"),
        ("amqp.listen", ANY_LOOPBACK_PORT),
        (
            "amqp.listen_tls",
            if has_tls { ANY_LOOPBACK_PORT } else { "" },
        ),
        ("amqp.listen_ws", ""),
        ("amqp.listen_wss", ""),
        ("openwire.listen", ""),
        ("openwire.listen_tls", ""),
        ("stomp.listen", ""),
        ("stomp.listen_tls", ""),
        ("auto.listen", ""),
        ("auto.listen_tls", ""),
        ("http.listen", ANY_LOOPBACK_PORT),
        ("http.listen_tls", ""),
        ("cluster.redistribute", "true"),
        ("log.level", "warn"),
        ("ready.file", ""),
    ];

    let mut children = launcher.adopters.children();
    let Entry::Vacant(slot) = children.entry(node.into()) else {
        return;
    };

    let mut command = launcher.relaunch.command(Start::Adopter, &settings);
    match command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .env_remove("NOTIFY_SOCKET")
        .spawn()
    {
        Ok(child) => {
            let pid = slot.insert(child).id();
            tracing::warn!("node {node:?} has no holder: adopting it in process {pid}");
        }
        Err(error) => tracing::error!("cannot start a process to adopt node {node:?}: {error}"),
    }
}

/// Shuts this process down when its parent ends, which closes this process's standard input.
pub(super) fn stop_with_parent() -> Result<(), ExitReason> {
    super::spawn("parent", || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        signals::request_shutdown();
    })
}
