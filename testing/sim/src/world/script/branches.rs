//! Transactions in scripts: branch ids, coordinator links, transactional work, and operator commands. The requests to
//! the coordinator are in `coordinator.rs`.

use super::{Heard, Receiver, Script, Sender, Who};
use crate::books::{host_name, queue_name};
use crate::client::{Branch as Name, Order, Queue, Subject, Tx};
use crate::message::Shape;
use packhorse_broker::{By, Command, Input, Reply, TxAct};
use packhorse_client_core::{Commits, Verdict};
use packhorse_history::Event;
use packhorse_model::{ShardId, Xid};

/// A client's link to the transaction coordinator. It corresponds to an XA thread of control.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Control {
    who: Who,
    pub(super) at: usize,
}

impl Control {
    /// Returns the client that owns this link.
    pub fn client(self) -> Who {
        self.who
    }
}

/// An XA branch, identified by its XID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Branch(pub(super) Subject);

impl Branch {
    /// Returns a branch id that is not recorded in the history. It must never be prepared.
    pub fn unrecorded(format: i32, global: &[u8], qualifier: &[u8]) -> Branch {
        let name = Name {
            format,
            global: global.to_vec(),
            qualifier: qualifier.to_vec(),
        };
        Branch(Subject { name, tx: None })
    }

    /// Returns the same XID for a further use that is not recorded in the history.
    pub fn again(&self) -> Branch {
        Branch(Subject {
            tx: None,
            ..self.0.clone()
        })
    }
}

impl Script {
    // ---- branch ids ----

    /// Returns a new branch id, and records it in the history. The branch is not started yet.
    pub fn branch(&mut self) -> Branch {
        let tx = self.world.books.tx();
        let name = Name::new(tx, self.host);
        let xid = name.name();
        let broker = host_name(self.host);
        let book = self.world.book;
        let event = Event::TxBegin {
            tx,
            xid: Some(&xid),
            broker: Some(&broker),
        };
        self.world.books.put(book, &event);
        Branch(Subject { name, tx: Some(tx) })
    }

    // ---- clients ----

    /// Adds a client that numbers its commits within `session`, starting at `next`.
    pub fn client_of(&mut self, session: [u8; 16], next: u64) -> Who {
        self.scripted_client(Some(Commits { session, next }))
    }

    /// Attaches a client's link to the coordinator.
    pub fn control(&mut self, who: Who) -> Control {
        let at = self.orders(who, |order| matches!(order, Order::Control))
            + self.scripted(who).desks.len();
        self.order(who, Order::Control);
        Control { who, at }
    }

    /// Adds a client and attaches its link to the coordinator.
    pub fn manager(&mut self) -> Control {
        let who = self.client();
        self.control(who)
    }

    /// Returns what the script's transaction managers know about a branch that they asked to prepare.
    pub fn heard(&self, branch: &Branch) -> Option<Heard> {
        self.log.get(&branch.0.name)
    }

    // ---- work ----

    /// Sends `count` messages of the default shape in a transaction.
    pub fn send_in(&mut self, tx: &Tx, sender: Sender, count: u64) {
        for _ in 0..count {
            self.send_shaped_in(tx, sender, Shape::default());
        }
    }

    /// Sends a message of this shape in a transaction.
    pub fn send_shaped_in(&mut self, tx: &Tx, sender: Sender, shape: Shape) {
        let order = Order::Send {
            out: sender.out,
            shape,
            tx: Some(tx.clone()),
        };
        self.order(sender.who, order);
    }

    /// Sends a malformed message in a transaction.
    pub fn spoil(&mut self, tx: &Tx, sender: Sender) {
        let order = Order::Spoil {
            out: sender.out,
            tx: tx.clone(),
        };
        self.order(sender.who, order);
    }

    /// Acknowledges a delivery in a transaction.
    pub fn accept_in(&mut self, tx: &Tx, receiver: Receiver, delivery: u32) {
        let tx = Some(tx.clone());
        let verdict = Verdict::Accept;
        let order = Order::Decide {
            input: receiver.input,
            delivery,
            verdict,
            tx,
        };
        self.order(receiver.who, order);
    }

    /// Accepts a delivery id in a transaction, even one that the client does not hold.
    pub fn claim_in(&mut self, tx: &Tx, who: Who, delivery: u32) {
        let order = Order::Claim {
            delivery,
            accept: true,
            tx: Some(tx.clone()),
        };
        self.order(who, order);
    }

    // ---- queue contents ----

    /// Browses a queue with a new client. Returns the producer and sequence number of each message.
    pub fn browse(&mut self, queue: &str) -> Vec<(u32, u64)> {
        let who = self.client();
        self.order(who, Order::Browse(Queue::new(self.host, queue)));
        self.rest();
        let seen = self.scripted(who).shown[0].seen.clone();
        self.close(who);
        self.until("a browser leaves", |script| !script.is_there(who));
        seen
    }

    /// Returns the producer number of a link, as used in the history and in [`crate::Got`]. The link must be attached.
    pub fn number_of(&self, sender: Sender) -> u32 {
        self.scripted(sender.who)
            .producer(sender.out)
            .expect("the link stands")
    }

    /// Returns a queue's `ready`, `prepared_in`, `prepared_out` and `depth` counters, or zeros if it does not exist.
    pub fn counts(&mut self, queue: &str) -> [u64; 4] {
        self.queue(queue).map_or([0; 4], |queue| {
            let counters = queue.counters;
            [
                counters.ready,
                counters.prepared_in,
                counters.prepared_out,
                counters.depth,
            ]
        })
    }

    // ---- operators ----

    /// Runs an admin command and waits for the reply. Returns `None` if the process ends first.
    pub fn operate(&mut self, command: Command) -> Option<Reply> {
        // The reply arrives only once the command is durable.
        self.world.asked += 1;
        let id = self.world.asked;
        let now = self.world.hosts[self.host].now(self.world.now_us);
        let mut effects = Vec::new();
        let starts = self.machine().starts();
        let Some(process) = &mut self.world.hosts[self.host].process else {
            self.fail("the broker does not run")
        };

        process.node.turn(
            [(ShardId(0), Input::Admin { id, command })],
            now,
            &mut effects,
        );
        self.world.apply_effects(self.host, &mut effects);
        self.world.advance(self.host);

        let answer = |script: &Script| script.world.replies.iter().position(|(of, _)| *of == id);
        self.until("an operator is answered", |script| {
            answer(script).is_some()
                || script.machine().starts() > starts
                || !script.machine().is_running()
        });
        answer(self).map(|at| self.world.replies.swap_remove(at).1)
    }

    /// Decides a branch heuristically, as an operator. Returns whether that succeeded, or `None` if the process ended
    /// before the reply.
    pub fn decide_by_operator(&mut self, branch: &Branch, commit: bool) -> Option<bool> {
        let xid = branch.0.name.name();
        let book = self.world.book;
        let event = Event::Decide {
            xid: &xid,
            commit,
            code: None,
        };
        self.world.books.put(book, &event);

        let act = if commit {
            TxAct::Commit
        } else {
            TxAct::Rollback
        };
        let name = Xid::parse(&xid).expect("it is one");
        let reply = self.operate(Command::TxDecide {
            xid: name,
            act,
            by: by_operator(),
        })?;

        let done = matches!(reply, Reply::Decided { .. });
        let code = Some(if done { 0 } else { -6 });
        let event = Event::Decide {
            xid: &xid,
            commit,
            code,
        };
        self.world.books.put(book, &event);
        if done {
            self.log.record_heuristic(&branch.0.name);
        }
        Some(done)
    }

    /// Deletes a queue and its messages, as an operator. With `by_force`, it does so even if in-doubt branches have
    /// work in the queue. Returns the number of deleted messages, or the code of the refusal.
    pub fn delete(&mut self, queue: &str, by_force: bool) -> Result<u64, &'static str> {
        self.operations += 1;
        let operation = self.operations;
        let full = queue_name(self.host, queue);
        let book = self.world.book;
        let event = |messages| Event::Purge {
            operation,
            queue: &full,
            deletes: true,
            messages,
        };

        self.world.books.put(book, &event(None));
        let by = by_force.then(by_operator);
        let reply = self.operate(Command::QueueDelete {
            name: queue.to_owned(),
            force: by_force,
            by,
        });

        let answer = match reply {
            Some(Reply::Deleted { messages }) => Ok(messages),
            Some(Reply::Refused(refusal)) => Err(refusal.code),
            other => self.fail(&format!("a deletion is answered with {other:?}")),
        };
        self.world
            .books
            .put(book, &event(Some(answer.unwrap_or(0))));
        answer
    }
}

fn by_operator() -> By {
    By {
        who: "operator".into(),
        reason: "as the script says".into(),
    }
}
