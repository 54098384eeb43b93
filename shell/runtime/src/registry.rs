//! Commands from the runtime's own threads to shard 0.

use packhorse_broker::{Command, NetworkCommand, Reply};
use packhorse_model::SortedMap;
use packhorse_net::{Mailbox, Post};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};

/// The ids of these commands are above this one, and those of the management API are below.
pub(crate) const BASE_ID: u64 = 1 << 62;

pub(crate) struct Registry {
    mailbox: Arc<Mailbox>,
    pending: Mutex<Pending>,
}

struct Pending {
    last_id: u64,
    /// Where the reply to each unanswered command goes.
    senders: SortedMap<u64, Sender<Reply>>,
}

impl Registry {
    pub(crate) fn new(mailbox: Arc<Mailbox>) -> Registry {
        Registry {
            mailbox,
            pending: Mutex::new(Pending {
                last_id: BASE_ID,
                senders: SortedMap::new(),
            }),
        }
    }

    pub(crate) fn ask(&self, command: NetworkCommand) -> Receiver<Reply> {
        let (sender, reply) = channel();
        let mut pending = self.pending.lock().expect("a panic ends the process");
        pending.last_id += 1;
        let id = pending.last_id;
        pending.senders.insert(id, sender);

        self.mailbox.post(Post::Admin {
            id,
            command: Command::Network(command),
        });
        reply
    }

    pub(crate) fn reply(&self, id: u64, reply: Reply) {
        let mut pending = self.pending.lock().expect("a panic ends the process");
        if let Some(sender) = pending.senders.remove(&id) {
            // The caller may have timed out.
            let _ = sender.send(reply);
        }
    }
}
