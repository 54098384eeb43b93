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
    /// The last id, and the unanswered commands.
    pending: Mutex<(u64, SortedMap<u64, Sender<Reply>>)>,
}

impl Registry {
    pub(crate) fn new(mailbox: Arc<Mailbox>) -> Registry {
        Registry {
            mailbox,
            pending: Mutex::new((BASE_ID, SortedMap::new())),
        }
    }

    pub(crate) fn ask(&self, command: NetworkCommand) -> Receiver<Reply> {
        let (sender, reply) = channel();
        let (id, pending) = &mut *self.pending.lock().expect("a panic ends the process");
        *id += 1;
        pending.insert(*id, sender);
        self.mailbox.post(Post::Admin {
            id: *id,
            command: Command::Network(command),
        });
        reply
    }

    pub(crate) fn reply(&self, id: u64, reply: Reply) {
        if let Some(sender) = self
            .pending
            .lock()
            .expect("a panic ends the process")
            .1
            .remove(&id)
        {
            // The caller may have timed out.
            let _ = sender.send(reply);
        }
    }
}
