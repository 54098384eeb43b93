//! The arguments that name a queue, a message or a filter.

use crate::CommandResult;
use crate::client::http::{Answer, Method, change};
use crate::client::options::Online;
use crate::client::url::{encode, queue_path};
use crate::output::escape;
use clap::Args;
use packhorse_api::nodes::split_id;
use packhorse_api::queues::Paused;

#[derive(Args, Clone)]
pub(crate) struct Queue {
    /// Name or address of the queue
    #[arg(value_name = "QUEUE", value_parser = not_empty)]
    pub(super) name: String,
    #[command(flatten)]
    pub(super) online: Online,
}

impl Queue {
    pub(super) fn path(&self, resource: &str) -> String {
        format!("{}/{resource}", queue_path(&self.name))
    }

    pub(super) fn change(&self, action: &str, done: &str) -> CommandResult {
        change(
            &self.online,
            Method::POST,
            &self.path(action),
            "{}",
            |queue: Answer<Paused>| outln!("queue {} {done}", escape(&queue.body.name)),
        )
    }
}

#[derive(Args)]
pub(crate) struct Message {
    #[command(flatten)]
    pub(super) queue: Queue,
    /// Sequence number as `queue browse` shows it, or message id; write id=42 for an id that is a number
    #[arg(value_name = "SEQUENCE|MESSAGE-ID", value_parser = not_empty)]
    pub(super) message: String,
}

impl Message {
    pub(super) fn retained_path(&self) -> String {
        self.queue
            .path(&format!("retained/messages/{}", encode(&self.message)))
    }

    pub(super) fn path(&self) -> String {
        // The prefix keeps an id such as `export` from naming another route.
        let is_plain = self.message.parse::<u64>().is_ok()
            || self.message.starts_with("id=")
            || split_id(&self.message).is_some();
        let prefix = if is_plain { "" } else { "id=" };
        let id = encode(&self.message);
        self.queue.path(&format!("messages/{prefix}{id}"))
    }
}

#[derive(Args)]
pub(crate) struct Filter {
    /// Only messages in these comma-separated states: ready, scheduled, acquired, removing, moving, damaged
    #[arg(long, value_name = "STATES")]
    pub(super) state: Option<String>,
    /// Only messages that match this JMS selector, such as "region = 'eu'"
    #[arg(long, allow_hyphen_values = true)]
    pub(super) selector: Option<String>,
    /// Only messages whose body contains this text, in any case
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub(super) search: Option<String>,
    /// Only dead letters with this reason, such as rejected, delivery-limit, expired or overflow
    #[arg(long)]
    pub(super) reason: Option<String>,
    /// Only dead letters that came from this queue
    #[arg(long, value_name = "QUEUE")]
    pub(super) origin: Option<String>,
}

impl Filter {
    pub(super) fn parameters(&self) -> [(&'static str, Option<&str>); 5] {
        [
            ("state", self.state.as_deref()),
            ("selector", self.selector.as_deref()),
            ("search", self.search.as_deref()),
            ("reason", self.reason.as_deref()),
            ("origin", self.origin.as_deref()),
        ]
    }
}

pub(crate) fn not_empty(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        Err("must not be empty")
    } else {
        Ok(text.into())
    }
}
