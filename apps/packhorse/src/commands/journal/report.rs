//! Prints the progress and the findings of an inspection.

use crate::output::escape;
use crate::output::format::{count, utc};
use crate::output::meter::Meter;
use packhorse_disk::{Findings, Gap, Messages, Progress};
use serde_json::{Value, json};

/// The exit code for damage, as for `serve`.
pub(crate) const DAMAGED: u8 = 65;

/// Returns a function that shows the progress of an inspection.
pub(crate) fn progress() -> impl FnMut(Progress) {
    let mut meter = Meter::new();
    move |Progress {
              read_bytes,
              messages,
              total_messages,
              ..
          }| {
        meter.show(|| match total_messages {
            0 => format!("reading the journal: {} MiB", read_bytes >> 20),
            total => format!(
                "checking: {messages} of {total} messages, {} MiB read",
                read_bytes >> 20
            ),
        });
    }
}

/// Lines of one kind that are printed. JSON has all.
const MAX_LINES: usize = 100;
const GAP_EFFECTS: &str = "changes in the missing blocks are undone: sent messages are lost, acknowledged messages \
                           are delivered again, and decided branches are in doubt again. A salvage flags all messages \
                           as redelivered";

/// Prints the findings. `label` begins the summary of what is intact.
pub(crate) fn print(findings: &Findings, label: &str, json: bool) {
    if json {
        outln!("{}", document(findings));
        return;
    }

    for line in lines(findings) {
        outln!("{}", escape(&line));
    }

    let Findings {
        queues,
        branches,
        messages,
        ..
    } = *findings;
    let queues = format!("{queues} queue{}", if queues == 1 { "" } else { "s" });
    let branches = format!(
        "{branches} in-doubt branch{}",
        if branches == 1 { "" } else { "es" }
    );
    let retained = match findings.retained {
        0 => String::new(),
        retained => format!(", and {} retained", count(retained)),
    };
    outln!(
        "{label}: {} in {queues}, {branches}{retained}",
        count(messages)
    );
}

pub(super) fn lines(findings: &Findings) -> Vec<String> {
    let mut lines = Vec::new();
    let mut add = |label: &str, all: Vec<String>| {
        for line in all.iter().take(MAX_LINES) {
            lines.push(format!("{label}: {line}"));
        }
        if all.len() > MAX_LINES {
            let omitted = all.len() - MAX_LINES;
            lines.push(format!("{label}: {omitted} more; use --json"));
        }
    };

    add("warning", findings.warnings.clone());
    add("damage", findings.problems.clone());
    add("missing", findings.gaps.iter().map(gap).collect());
    if !findings.gaps.is_empty() {
        add("note", vec![GAP_EFFECTS.into()]);
    }

    let possibly_lost = findings.possibly_lost.iter().map(|range| match range.last {
        Some(last) => format!(
            "queue {:?}, sequences {} to {last}",
            range.queue.as_str(),
            range.first
        ),
        None => format!(
            "queue {:?}, sequences from {}",
            range.queue.as_str(),
            range.first
        ),
    });
    add("possibly lost", possibly_lost.collect());

    let outdated = |range| {
        format!(
            "{}; their delivery counts and annotations may be out of date",
            messages(range)
        )
    };
    add(
        "index rebuilt",
        findings.rebuilt.iter().map(outdated).collect(),
    );
    add("lost", findings.lost.iter().map(messages).collect());
    lines
}

fn gap(gap: &Gap) -> String {
    let blocks = match gap.last_block {
        Some(last) if last == gap.first_block => format!("block {last}"),
        Some(last) => format!("blocks {} to {last}", gap.first_block),
        None => format!("any blocks from {} on", gap.first_block),
    };
    let time = |word, ms: Option<i64>| {
        ms.map(|ms| format!(", {word} {}", utc(ms)))
            .unwrap_or_default()
    };
    format!(
        "{blocks} of the log{}{}",
        time("written after", gap.from_ms),
        time("before", gap.until_ms)
    )
}

fn messages(range: &Messages) -> String {
    let Messages { first, last, .. } = range;
    let queue = range.queue.as_str();
    let messages = count(range.count);

    match &range.branch {
        Some(xid) => format!("queue {queue:?}, {messages} of the in-doubt branch {xid}"),
        None if range.count == 1 => format!("queue {queue:?}, sequence {first}"),
        None => format!("queue {queue:?}, sequences {first} to {last} ({messages})"),
    }
}

fn range_json(range: &Messages) -> Value {
    json!({
        "queue": range.queue.as_str(),
        "xid": range.branch.as_ref().map(ToString::to_string),
        "first": range.first,
        "last": range.last,
        "count": range.count,
    })
}

pub(crate) fn document(findings: &Findings) -> Value {
    let ranges = |all: &[Messages]| all.iter().map(range_json).collect::<Value>();
    let gaps = findings.gaps.iter().map(|gap| {
        json!({
            "first_block": gap.first_block,
            "last_block": gap.last_block,
            "from": gap.from_ms.map(utc),
            "until": gap.until_ms.map(utc),
        })
    });
    let possibly_lost = findings.possibly_lost.iter().map(
        |range| json!({ "queue": range.queue.as_str(), "first": range.first, "last": range.last }),
    );

    json!({
        "damaged": findings.is_damaged(),
        "queues": findings.queues,
        "messages": findings.messages,
        "retained": findings.retained,
        "bytes": findings.bytes,
        "branches": findings.branches,
        "problems": findings.problems,
        "warnings": findings.warnings,
        "lost": ranges(&findings.lost),
        "rebuilt": ranges(&findings.rebuilt),
        "gaps": gaps.collect::<Value>(),
        "possibly_lost": possibly_lost.collect::<Value>(),
    })
}
