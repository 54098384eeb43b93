//! Prints messages, groups of dead letters and explanations.

use super::arguments::{Filter, Queue};
use super::period::Period;
use crate::CommandResult;
use crate::client::http::{Answer, Method, call, fetch};
use crate::client::url::{encode, query};
use crate::commands::suggestion;
use crate::output::format::{age, entries, quoted, text, utc};
use crate::output::meter::Meter;
use crate::output::nodes::NodeColumn;
use crate::output::table::{Cell, Table};
use crate::output::{escape, escape_lines};
use clap::Args;
use packhorse_api::field;
use packhorse_api::messages::{
    ConsumerRate, DeadLetterGroups, Explanation, Holder, Message, MessageFields, MessagePage,
};
use packhorse_http::{MAX_EXPORT_BYTES, is_opaque_annotation, message_date};
use serde_json::Value;
use std::collections::BTreeMap;

/// A heading, and the cell for a message. A column without any cell is left out.
type Column = (&'static str, fn(&Message, &MessageFields) -> Option<String>);

const COLUMNS: [Column; 17] = [
    ("SEQUENCE", |message, _| Some(message.sequence.clone())),
    ("NODE", |message, _| message.fields.get("node").map(text)),
    ("STATE", |message, _| Some(message.state.clone())),
    ("LEFT", |message, _| {
        Some(utc(message.retained.as_ref()?.left_ms))
    }),
    ("USER", |message, _| message.retained.as_ref()?.user.clone()),
    ("CONSUMER", |message, _| {
        message.retained.as_ref()?.consumer.clone()
    }),
    ("TO", |message, _| message.retained.as_ref()?.target.clone()),
    ("AGE", |message, _| Some(age(message.age_ms))),
    ("BYTES", |message, _| Some(message.bytes.to_string())),
    ("DELIVERIES", |_, content| {
        Some(content.delivery_count?.to_string())
    }),
    ("DUE IN", |message, _| message.due_in_ms.map(age)),
    ("HELD FOR", |message, _| {
        Some(age(message.holder.as_ref()?.held_ms))
    }),
    ("HOLDER", |message, _| message.holder.as_ref().map(holder)),
    ("REASON", |_, content| {
        Some(content.dead_letter.as_ref()?.reason.clone())
    }),
    ("ORIGIN", |_, content| {
        Some(content.dead_letter.as_ref()?.origin.clone())
    }),
    ("MESSAGE ID", |_, content| {
        content.message_id.as_ref().map(text).map(shorten)
    }),
    ("BODY", |message, _| {
        binary(message).or_else(|| Some(shorten(escape(&message.preview).into())))
    }),
];

fn binary(message: &Message) -> Option<String> {
    message
        .binary_bytes
        .map(|bytes| format!("binary, {bytes} B"))
}

fn shorten(text: String) -> String {
    if text.chars().count() > 80 {
        format!("{text:.79}…")
    } else {
        text
    }
}

fn holder(holder: &Holder) -> String {
    let Holder {
        link,
        container,
        user,
        peer,
        ..
    } = holder;
    match (container, user, peer) {
        (Some(container), Some(user), Some(peer)) => {
            format!("{container} ({user}, {peer}, link {link})")
        }
        _ => format!("link {link}"),
    }
}

#[derive(Args)]
pub(crate) struct Browse {
    #[command(flatten)]
    queue: Queue,
    #[command(flatten)]
    pub(super) filter: Filter,
    /// List the retained messages, which have left the queue; implied by --since, --until and --outcome
    #[arg(long, conflicts_with_all = ["state", "reason", "origin"])]
    retained: bool,
    #[command(flatten)]
    period: Period,
    /// List at most N messages; with --json, from 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Start after this sequence number
    #[arg(long, value_name = "SEQUENCE")]
    after: Option<String>,
}

impl Browse {
    pub(super) fn run(mut self) -> CommandResult {
        if self.queue.online.json {
            return fetch(&self.queue.online, &Method::GET, &self.path(self.limit), "").map(drop);
        }

        let mut rows = Vec::new();
        let mut meter = Meter::new();
        let mut nodes = NodeColumn::default();
        let mut cause = None;
        let mut first = None;
        loop {
            let page = call(
                &self.queue.online,
                Method::GET,
                &self.path((self.limit - rows.len()).min(1000)),
                "",
            )?;
            nodes.add_page(&page.json);
            let MessagePage {
                messages,
                next,
                detail,
            } = page.widened().decode()?.body;
            cause = cause.or(detail);
            for message in &messages {
                first.get_or_insert_with(|| message.sequence.clone());
                let content = message.content();
                rows.push(COLUMNS.map(|(_, cell)| cell(message, &content)));
            }

            self.after = next.map(|next| escape(&next).into());
            match &self.after {
                Some(after) if rows.len() < self.limit => {
                    meter.show(|| format!("{} found up to sequence {after}", rows.len()))
                }
                _ => break,
            }
        }

        let is_single = rows.len() == 1;
        print_rows(rows);
        if let Some(cause) = cause {
            errln!("packhorse: {}", escape(&cause));
        }
        if let Some(sequence) = first
            && self.is_retained()
            && self.filter.search.is_some()
        {
            let which = if is_single { "it" } else { "the first" };
            errln!("packhorse: to send {which} again, run:");

            let flags = format!(" --sequence {}", quoted(&sequence));
            suggestion::print(&self.queue.online, "replay", &self.queue.name, &flags);
        }
        if let Some(after) = self.after {
            errln!("packhorse: there may be more; continue with --after {after}");
        }
        Ok(())
    }

    fn is_retained(&self) -> bool {
        self.retained || self.period.is_given()
    }

    fn path(&self, limit: usize) -> String {
        let limit = limit.to_string();
        let paging = [("limit", Some(&*limit)), ("after", self.after.as_deref())];
        let period = self.period.parameters();
        let resource = if self.is_retained() {
            "retained/messages"
        } else {
            "messages"
        };
        self.queue.path(resource)
            + &query(&[&self.filter.parameters()[..], &period, &paging].concat())
    }
}

/// Prints the table of messages, without the columns that are empty in every row.
fn print_rows(rows: Vec<[Option<String>; COLUMNS.len()]>) {
    if rows.is_empty() {
        outln!("no messages");
        return;
    }

    let used: Vec<_> = (0..COLUMNS.len())
        .filter(|&column| rows.iter().any(|row| row[column].is_some()))
        .collect();
    let header: Vec<_> = used.iter().map(|&column| COLUMNS[column].0).collect();

    let mut table = Table::new(&header);
    for row in rows {
        let cells: Vec<_> = used.iter().map(|&column| row[column].cell()).collect();
        table.row(cells);
    }
    table.print();
}

/// What a group of dead letters has in common. The table is sorted by these fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey {
    reason: String,
    origin: String,
    node: Option<String>,
}

/// The sum of a group over all pages.
struct GroupTotal {
    messages: u64,
    oldest_ms: u64,
    first_error: String,
}

pub(super) fn dead_letters(queue: &Queue) -> CommandResult {
    if queue.online.json {
        return fetch(&queue.online, &Method::GET, &queue.path("dead-letters"), "").map(drop);
    }

    let mut groups = BTreeMap::new();
    let mut next = Some(String::new());
    let mut nodes = NodeColumn::default();
    while let Some(after) = next {
        let after = encode(&after);
        let page = call(
            &queue.online,
            Method::GET,
            &queue.path(&format!("dead-letters?after={after}")),
            "",
        )?;
        let Answer::<DeadLetterGroups> {
            body: page, json, ..
        } = page.widened().decode()?;
        nodes.add_page(&json);

        for (index, group) in page.groups.into_iter().enumerate() {
            let key = GroupKey {
                reason: escape(&group.reason).into(),
                origin: escape(&group.origin).into(),
                node: json["groups"][index].get("node").map(text),
            };
            let total = groups.entry(key).or_insert(GroupTotal {
                messages: 0,
                oldest_ms: 0,
                first_error: escape(&group.detail).into(),
            });
            total.messages += group.messages;
            total.oldest_ms = total.oldest_ms.max(group.oldest_age_ms);
        }
        next = page.next;
    }

    print_groups(groups);
    Ok(())
}

fn print_groups(groups: BTreeMap<GroupKey, GroupTotal>) {
    let mut header = vec!["REASON", "ORIGIN", "MESSAGES", "OLDEST", "FIRST ERROR"];
    if groups.keys().any(|key| key.node.is_some()) {
        header.push("NODE");
    }

    let mut table = Table::new(&header);
    for (key, total) in groups {
        let mut row = cells![
            key.reason,
            key.origin,
            total.messages,
            age(total.oldest_ms),
            shorten(total.first_error)
        ];
        row.extend(key.node);
        table.row(row);
    }
    table.print();
}

fn print_consumers(consumers: &[ConsumerRate]) {
    let mut table = Table::new(&["LINK", "CONSUMER", "MESSAGES/S", "OLDEST UNACKED"]);
    for consumer in consumers {
        let rate = format!("{:.1}", consumer.per_second);
        table.row(cells![
            consumer.link,
            consumer.client,
            rate,
            consumer.held_ms.map(age)
        ]);
    }
    outln!("");
    table.print();
}

pub(super) fn print_explanation(answer: Answer<Explanation>) {
    outln!("{}", escape(&answer.body.main.explanation));
    for other in &answer.body.also {
        outln!("Also: {}", escape(&other.explanation));
    }

    if answer
        .body
        .consumers
        .iter()
        .any(|consumer| consumer.settled > 0)
    {
        print_consumers(&answer.body.consumers);
    }
    let Some(message) = &answer.body.message else {
        return;
    };
    if message.retained.is_some() {
        return;
    }
    let MessageFields {
        dead_letter,
        delivery_count,
        ..
    } = message.content();
    let history = match dead_letter {
        None => format!(
            "earlier deliveries {}, failed attempts {}",
            delivery_count.unwrap_or(0),
            message.attempts
        ),
        Some(letter) => {
            let error = if letter.detail.is_empty() {
                String::new()
            } else {
                format!(", error \"{}\"", escape(&letter.detail))
            };
            format!(
                "deliveries before it was dead-lettered {}{error}",
                letter.deliveries
            )
        }
    };

    outln!(
        "History: {} in queue {}, {history}, age {}",
        escape(&message.state),
        escape(&answer.body.queue),
        age(message.age_ms)
    );
}

pub(super) fn print_message(message: Answer<Message>) {
    const SHOWN_ELSEWHERE: [&str; 6] = [
        field!(Message.sequence),
        field!(MessageFields.body),
        field!(Message.body_base64),
        field!(Message.binary_bytes),
        field!(Message.preview),
        field!(Message.truncated),
    ];

    let mut table = Table::new(&["MESSAGE", &message.body.sequence]);
    let shown = |field: &str, value| message_date(field, value).unwrap_or_else(|| text(value));
    for (name, value) in entries(&message.json) {
        match value {
            _ if value.is_null() || SHOWN_ELSEWHERE.contains(&name.as_str()) => {}
            Value::Object(fields) => {
                for (key, value) in fields.iter().filter(|(key, _)| !is_opaque_annotation(key)) {
                    table.row([format!("{name}.{key}"), shown(key, value)]);
                }
            }
            _ => table.row([name.clone(), shown(name, value)]),
        }
    }
    table.print();

    print_body(&message.body);
}

fn print_body(message: &Message) {
    outln!("");
    if let Some(size) = binary(message) {
        outln!("{size}");
    }

    if !message.truncated {
        let body = match message.content().body.unwrap_or_default() {
            Value::String(text) => text,
            other => other.to_string(),
        };
        outln!("{}", escape_lines(&body));
    } else if message.binary_bytes.is_none() {
        outln!("{}", escape_lines(&message.preview));
    }

    if message.bytes > MAX_EXPORT_BYTES {
        errln!(
            "packhorse: the body is too large to show or export; `packhorse receive --raw` consumes and prints it"
        );
    } else if message.truncated {
        errln!(
            "packhorse: the body is too large to show or cannot be read; try `packhorse queue export`"
        );
    }
}
