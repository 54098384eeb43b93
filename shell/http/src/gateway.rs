//! Sends commands to shards, and matches each reply to its request by the command's id.

use packhorse_broker::{Command, Reply};
use packhorse_model::{ShardId, SortedMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// Puts a command into a shard's mailbox and wakes the shard: `(shard, id, command)`.
type Post = dyn Fn(ShardId, u64, Command) + Send + Sync;

type Pending = Arc<Mutex<SortedMap<u64, oneshot::Sender<Reply>>>>;

/// A shard did not answer in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoAnswer {
    /// The timeout that expired.
    pub waited: Duration,
}

/// Asks shards. Shared by all requests; the reply may come from any thread.
pub struct Gateway {
    shards: u16,
    post: Box<Post>,
    timeout: Duration,
    next: AtomicU64,
    waiting: Pending,
}

impl Gateway {
    /// Creates a gateway to `shards` shards, which waits up to `timeout` for each reply.
    pub fn new(
        shards: u16,
        timeout: Duration,
        post: impl Fn(ShardId, u64, Command) + Send + Sync + 'static,
    ) -> Gateway {
        Gateway {
            shards,
            post: Box::new(post),
            timeout,
            next: AtomicU64::new(1),
            waiting: Pending::default(),
        }
    }

    /// Number of shards.
    pub fn shards(&self) -> u16 {
        self.shards
    }

    /// Asks one shard.
    pub async fn ask(&self, shard: ShardId, command: Command) -> Result<Reply, NoAnswer> {
        self.begin(shard, command).finish(self.timeout).await
    }

    /// Sends a command to every shard, and returns the replies in shard order.
    pub async fn ask_each(&self, command: Command) -> Result<Vec<Reply>, NoAnswer> {
        // Posting to all shards first lets them work in parallel.
        let asked: Vec<_> = (0..self.shards)
            .map(|shard| self.begin(ShardId(shard), command.clone()))
            .collect();
        let mut replies = Vec::with_capacity(asked.len());
        for mut waiting in asked {
            replies.push(waiting.finish(self.timeout).await?);
        }
        Ok(replies)
    }

    /// Delivers a shard's reply to the request that waits for it. Drops it if that request has
    /// ended.
    pub fn reply(&self, id: u64, reply: Reply) {
        if let Some(sender) = self.lock().remove(&id) {
            // The request may have been canceled just now.
            let _ = sender.send(reply);
        }
    }

    /// Posts a command without waiting for its reply.
    pub(crate) fn begin(&self, shard: ShardId, command: Command) -> Waiting {
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, receiver) = oneshot::channel();
        self.lock().insert(id, sender);
        (self.post)(shard, id, command);
        Waiting {
            pending: Arc::clone(&self.waiting),
            id,
            receiver,
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, SortedMap<u64, oneshot::Sender<Reply>>> {
        self.waiting
            .lock()
            .expect("no panic under this lock: a panic ends the process")
    }
}

/// A command that awaits its reply. Dropping it unregisters the id, so a canceled request leaks
/// nothing.
pub(crate) struct Waiting {
    pending: Pending,
    pub(crate) id: u64,
    receiver: oneshot::Receiver<Reply>,
}

impl Waiting {
    /// Waits for the reply. After a timeout it may be called again.
    pub(crate) async fn finish(&mut self, timeout: Duration) -> Result<Reply, NoAnswer> {
        let reply = tokio::time::timeout(timeout, &mut self.receiver).await;
        reply
            .ok()
            .and_then(Result::ok)
            .ok_or(NoAnswer { waited: timeout })
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.pending
            .lock()
            .expect("a panic ends the process")
            .remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_shard_that_does_not_answer_costs_the_request_and_nothing_else() {
        let gateway = Gateway::new(1, Duration::from_millis(1), |_, _, _| {});
        let answer = gateway.ask(ShardId(0), Command::Status).await;
        assert_eq!(
            answer,
            Err(NoAnswer {
                waited: Duration::from_millis(1)
            })
        );
        assert!(gateway.lock().is_empty());
        gateway.reply(1, Reply::Deleted { messages: 0 });
        assert!(gateway.lock().is_empty());
    }

    #[tokio::test]
    async fn replies_find_their_command_in_any_order() {
        let (sent, posted) = std::sync::mpsc::channel();
        let sent = Mutex::new(sent);
        let gateway = Gateway::new(2, Duration::from_secs(60), move |shard, id, _| {
            sent.lock().unwrap().send((shard, id)).unwrap()
        });
        let ask = gateway.ask_each(Command::Status);
        let answer = async {
            tokio::task::yield_now().await;
            let asked: Vec<_> = posted.try_iter().collect();
            for (shard, id) in asked.into_iter().rev() {
                gateway.reply(
                    id,
                    Reply::Deleted {
                        messages: shard.0.into(),
                    },
                );
            }
        };

        let (replies, ()) = tokio::join!(ask, answer);
        assert_eq!(
            replies.unwrap(),
            [
                Reply::Deleted { messages: 0 },
                Reply::Deleted { messages: 1 }
            ]
        );
    }
}
