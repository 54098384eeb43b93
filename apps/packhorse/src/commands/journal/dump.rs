//! `packhorse journal dump`: prints each message as it is read.

use super::report::{self, DAMAGED, progress};
use crate::output::{self, escape, fail};
use crate::{CommandResult, End};
use packhorse_disk::{Message, OpenError, StoppedStore};
use packhorse_http::print::{dumped_body, dumped_fields};
use packhorse_model::Content;
use serde_json::{Value, json};
use std::io::{self, BufWriter, Write};

/// Characters of a body in the table.
const PREVIEW: usize = 60;

pub(super) fn run(
    store: &mut StoppedStore,
    queue: Option<&str>,
    json: bool,
) -> Result<CommandResult, OpenError> {
    let mut out = BufWriter::new(io::stdout().lock());
    // The header is printed with the first message, so that an empty dump prints nothing.
    let mut header =
        (!json).then(|| row(["QUEUE", "SEQUENCE", "STATE", "DELIVERIES", "BYTES", "BODY"]));
    let mut written = Ok(());
    let findings = store.dump(queue, &mut progress(), &mut |message| {
        let line = if json {
            document(&message).to_string() + "\n"
        } else {
            line(&message)
        };
        written = out.write_all((header.take().unwrap_or_default() + &line).as_bytes());
        written.is_ok()
    })?;
    output::record(written.and_then(|()| out.flush()));

    let Some(findings) = findings else {
        let queue = queue.unwrap_or_default();
        return Ok(Err(End::Refused(format!(
            "there is no queue {queue:?}; omit --queue to list all"
        ))));
    };

    for line in report::lines(&findings) {
        errln!("packhorse: {}", escape(&line));
    }
    let advice = "the directory is damaged; see `packhorse journal salvage --help`";
    Ok(if findings.is_damaged() {
        Err(fail(DAMAGED, advice))
    } else {
        Ok(())
    })
}

fn row([queue, sequence, state, deliveries, bytes, body]: [&str; 6]) -> String {
    let queue = escape(queue);
    let body = escape(body);
    format!("{queue:24}  {sequence:>12}  {state:8}  {deliveries:>10}  {bytes:>10}  {body}")
        .trim_end()
        .to_owned()
        + "\n"
}

fn state(message: &Message<'_>) -> &'static str {
    match (message.body, message.branch) {
        (None, _) => "damaged",
        (_, Some(_)) => "prepared",
        _ => "stored",
    }
}

/// The content, unless it is damaged or large.
fn content<'a>(message: &Message<'a>) -> Option<&'a [u8]> {
    match (&message.entry.content, message.body) {
        (Content::Body(_), Some(body)) => Some(&body[..]),
        _ => None,
    }
}

fn line(message: &Message<'_>) -> String {
    let entry = message.entry;
    let body = content(message)
        .map(|content| dumped_body(&entry.head, content))
        .unwrap_or_default();
    let preview: String = String::from_utf8_lossy(&body[..body.len().min(4 * PREVIEW)])
        .chars()
        .take(PREVIEW)
        .collect();

    // A message of an in-doubt branch has no position in its queue yet.
    let sequence = if message.branch.is_some() {
        "-".into()
    } else {
        entry.key.sequence.to_string()
    };
    let deliveries = entry.deliveries.to_string();
    let bytes = entry.content.length().to_string();

    row([
        message.queue.as_str(),
        &sequence,
        state(message),
        &deliveries,
        &bytes,
        &preview,
    ])
}

fn document(message: &Message<'_>) -> Value {
    let entry = message.entry;
    json!({
        "queue": message.queue.as_str(),
        "sequence": message.branch.is_none().then_some(entry.key.sequence),
        "xid": message.branch.map(ToString::to_string),
        "state": state(message),
        "priority": entry.head.priority,
        "deliveries": entry.deliveries,
        "bytes": entry.content.length(),
        "message": content(message).map(|content| dumped_fields(&entry.head, content)),
    })
}
