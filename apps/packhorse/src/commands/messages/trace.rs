//! `message trace`, and `message explain`, which falls back on it.

use super::arguments::{Message, not_empty};
use super::browse::print_explanation;
use crate::client::http::{Method, call, get, try_get};
use crate::client::options::Online;
use crate::client::url::query;
use crate::output::escape;
use crate::output::table::Table;
use crate::{CommandResult, End};
use clap::Args;
use packhorse_api::nodes::parts;
use packhorse_api::retention::{self as api, SearchedQueue, TracedCopy};
use packhorse_http::values::{format_time, parse_millis};

const PATH: &str = "/api/v1/trace";
const MAX_PRINTED_QUEUES: usize = 100;

#[derive(Args)]
pub(crate) struct Trace {
    /// Message id or correlation id, as any client prints it
    #[arg(value_parser = not_empty)]
    id: String,
    /// Search only this queue
    #[arg(long, value_parser = not_empty)]
    queue: Option<String>,
    /// Time limit of the search, at most 20s [default: 6s]
    #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
    timeout: Option<u64>,
    #[command(flatten)]
    online: Online,
}

impl Trace {
    pub(super) fn run(&self) -> CommandResult {
        let wait = self.timeout.map(|ms| ms.to_string());
        let query = query(&[
            ("id", Some(self.id.as_str())),
            ("queue", self.queue.as_deref()),
            ("wait", wait.as_deref()),
        ]);
        let reply = call(&self.online, Method::GET, &format!("{PATH}{query}"), "")?;
        if self.online.json {
            outln!("{}", reply.json);
        }

        let mut answer = reply.widened().decode::<api::Trace>()?;
        if !self.online.json {
            print(&mut answer.body);
            for node in parts(&answer.json).iter().filter(|node| node.is_unknown()) {
                outln!(
                    "Node {} was not searched: {}.",
                    escape(node.name),
                    escape(node.error)
                );
            }
        }

        if answer.body.copies.is_empty() {
            return Err(End::Refused(format!(
                "found no message with the message id or correlation id {:?}; {}",
                self.id,
                likely_cause(&answer.body)
            )));
        }
        Ok(())
    }
}

/// Says why a trace may have found no copy.
fn likely_cause(trace: &api::Trace) -> &'static str {
    if trace.is_unroutable() {
        "the likely cause is that it was unroutable: no binding or filter matched it"
    } else if trace.unroutable.is_empty() {
        "check that a binding or subscription matched it (see `packhorse exchange explain` and \
         `packhorse topic list`); one that was sent in a transaction appears only after the commit \
         (see `packhorse tx list`); if a Core consumer shows the property NATIVE_MESSAGE_ID, trace that"
    } else {
        "it may be one of the many unroutable messages, which no binding or filter matched"
    }
}

/// Explains a message. If its queue does not know it, shows the copies in other queues.
pub(super) fn explain(message: &Message) -> CommandResult {
    let online = &message.queue.online;
    let result = get(online, &(message.path() + "/explain"), print_explanation);

    let is_sequence = message.message.parse::<u64>().is_ok();
    if matches!(result, Err(End::Refused(_))) && !online.json && !is_sequence {
        let id = message
            .message
            .strip_prefix("id=")
            .unwrap_or(&message.message);
        let path = format!("{PATH}{}", query(&[("id", Some(id))]));
        if let Some(mut trace) = try_get::<api::Trace>(online, &path)
            && (!trace.copies.is_empty() || trace.is_unroutable())
        {
            print(&mut trace);
        }
    }
    result
}

fn print(trace: &mut api::Trace) {
    trace.sort();
    for copy in &trace.copies {
        print_copy(copy);
    }

    for message in &trace.unroutable {
        print_unroutable(message);
    }

    if trace.copies.is_empty() && !trace.is_unroutable() {
        print_searched(Vec::from_iter(&trace.searched), trace.unlisted);
    } else if trace.partial {
        print_searched(
            trace
                .searched
                .iter()
                .filter(|queue| queue.partial)
                .collect(),
            0,
        );
    }
    if trace.partial {
        outln!("The search is incomplete. Narrow it with --queue, or raise --timeout.");
    }
}

fn print_copy(copy: &TracedCopy) {
    let noun = if copy.deleted {
        "deleted queue"
    } else {
        "queue"
    };
    let mut heading = format!("{noun} {}", place(&copy.queue, copy.node.as_deref()));
    for (name, value) in [
        ("sequence", Some(&copy.sequence)),
        ("message id", copy.message_id.as_ref()),
        ("correlation id", copy.correlation_id.as_ref()),
    ] {
        if let Some(value) = value {
            heading += &format!(", {name} {value}");
        }
    }
    outln!("{}", escape(&heading));

    for event in &copy.timeline {
        let time = event.at_ms.map_or_else(|| "now".into(), format_time);
        outln!("  {time:24}  {}", escape(&event.text));
    }
    outln!("");
}

fn print_unroutable(message: &api::Unroutable) {
    let heading = place("no queue", message.node.as_deref());
    outln!("{}", escape(&heading));
    let time = format_time(message.at_ms);
    outln!("  {time:24}  {}", escape(&message.text));
    outln!("");
}

fn print_searched(mut queues: Vec<&SearchedQueue>, unlisted: u64) {
    if queues.is_empty() {
        outln!("There is no queue that this user may browse.");
        return;
    }

    packhorse_model::sort_by_key(&mut queues, |queue| {
        (!queue.partial, queue.since_ms.is_none())
    });
    let mut table = Table::new(&["QUEUE", "SEARCHED"]);
    for queue in queues.iter().take(MAX_PRINTED_QUEUES) {
        table.row(cells![
            place(&queue.queue, queue.node.as_deref()),
            queue.coverage
        ]);
    }
    table.print();

    let more = unlisted + queues.len().saturating_sub(MAX_PRINTED_QUEUES) as u64;
    if more > 0 {
        outln!("and {more} more; --queue shows any of them");
    }
    if queues
        .iter()
        .any(|queue| queue.since_ms.is_none() && !queue.deleted)
    {
        outln!(
            "To keep what leaves a queue from now on, run `packhorse queue update NAME --retain 24h`."
        );
    }
}

fn place(queue: &str, node: Option<&str>) -> String {
    match node {
        Some(node) => format!("{queue} on node {node}"),
        None => queue.into(),
    }
}
