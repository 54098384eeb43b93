//! The flag `--permanent`, and what a removal says about the messages that are still kept.

mod list;

pub(crate) use list::List;

use super::suggestion;
use crate::CommandResult;
use crate::client::http::{try_get, try_get_answer};
use crate::client::options::Online;
use crate::client::url::{query, queue_path};
use crate::output::escape;
use crate::output::format::{count, count_is, quoted, utc};
use clap::Args;
use packhorse_api::field;
use packhorse_api::nodes::{NodePart, items, parts};
use packhorse_api::retention::{Restorable, RestorableList, RetainedSpace};
use packhorse_api::status::Status;
use packhorse_http::values::format_time;
use serde_json::Value;

const PATH: &str = "/api/v1/restorable";

#[derive(Args, Clone, Copy)]
pub(crate) struct Undo {
    /// Keep nothing for `packhorse queue restore`, a replay or a trace
    #[arg(long)]
    permanent: bool,
}

impl Undo {
    pub(crate) fn is_permanent(self) -> bool {
        self.permanent
    }

    /// Adds the flag to the query of a removal.
    pub(crate) fn apply(self, path: String) -> String {
        if !self.permanent {
            return path;
        }

        let separator = if path.contains('?') { '&' } else { '?' };
        format!("{path}{separator}permanent=true")
    }

    /// Runs a removal, and prints how to undo it, or what a permanent one leaves. That goes to
    /// standard error, because scripts read the result.
    ///
    /// `queue` is `None` if the removal names no queue, as that of a topic does.
    pub(crate) fn run(
        self,
        online: &Online,
        queue: Option<&str>,
        remove: impl FnOnce() -> CommandResult,
    ) -> CommandResult {
        if self.permanent {
            let result = remove();
            if let Some(queue) = queue {
                print_remains(online, queue);
            }
            return result;
        }

        let Some(listing) = list_restorable(online, queue) else {
            return remove();
        };
        let since = format!(" --since {}", format_time(listing.removals.next_since_ms));
        let before = listing.removals.merged();

        // A removal that fails or is canceled may still have removed a part.
        let result = remove();
        let after = restorable(online, queue).map(RestorableList::merged);
        for mut removal in after.unwrap_or_default() {
            let earlier = Vec::from_iter(before.iter().filter(|old| old.queue == removal.queue));
            let is_old = earlier.iter().any(|old| {
                old.removal == removal.removal && (old.deleted || old.messages == removal.messages)
            });
            if is_old || (queue.is_none() && !removal.deleted) {
                continue;
            }

            // What was removed earlier, perhaps on purpose, must not come back with this.
            let mut filter = String::new();
            if earlier.iter().any(|old| old.deleted) {
                filter += &format!(" --removal {}", removal.removal);
            }
            if let Some(old) = earlier.iter().find(|old| !old.deleted) {
                removal.messages = removal.messages.saturating_sub(old.messages);
                filter += &since;
            } else if listing.lacks_node && !removal.deleted {
                filter += &since;
            }
            print_offer(online, &removal, &filter);
        }
        result
    }
}

/// All pages of what can be restored.
struct Listing {
    removals: RestorableList,
    /// A node has not answered, and may have further removals.
    lacks_node: bool,
}

/// Returns all pages of what can be restored, for one name or for all.
pub(crate) fn restorable(online: &Online, queue: Option<&str>) -> Option<RestorableList> {
    Some(list_restorable(online, queue)?.removals)
}

fn list_restorable(online: &Online, queue: Option<&str>) -> Option<Listing> {
    let mut lacks_node = false;
    let mut page = |after: Option<&str>| {
        let query = query(&[("queue", queue), ("after", after)]);
        let answer = try_get_answer::<RestorableList>(online, &format!("{PATH}{query}"))?;
        lacks_node |= parts(&answer.json).iter().any(NodePart::is_unknown);
        Some(answer.body)
    };

    let mut removals = page(None)?;
    while let Some(after) = removals.next.take() {
        let mut further = page(Some(&after))?;
        removals.removals.append(&mut further.removals);
        removals.next = further.next;
    }
    Some(Listing {
        removals,
        lacks_node,
    })
}

/// Says what a permanent removal has not freed: the messages that had left the queue before.
pub(crate) fn print_remains(online: &Online, queue: &str) {
    let path = queue_path(queue) + "/retained";
    let Some(space) = try_get::<RetainedSpace>(online, &path) else {
        return;
    };
    if space.retained == 0 {
        return;
    }

    errln!(
        "packhorse: {} still retained from before in {}, with {} bytes; {} of them restorable",
        count_is(space.retained),
        escape(queue),
        space.retained_bytes,
        space.restorable
    );
    errln!(
        "packhorse: to erase them all, run this; --selector or --search in place of --all erases some:"
    );
    suggestion::print(online, "erase", queue, " --all");
}

fn print_offer(online: &Online, removal: &Restorable, filter: &str) {
    let kept = if removal.deleted && removal.to.is_none() {
        format!("the queue and {} are", count(removal.messages))
    } else {
        count_is(removal.messages)
    };
    if is_disk_low(online) {
        errln!(
            "packhorse: warning: the disk is low, so these messages may be dropped at any moment"
        );
    }

    // The time is that of the queue's earliest removal, which a filter leaves out.
    let until = if filter.contains("--since") {
        "at least until"
    } else {
        "until"
    };
    errln!(
        "packhorse: {kept} kept {until} {}; to undo, run:",
        utc(removal.until_ms)
    );

    let target = match &removal.to {
        Some(to) if to.starts_with('-') => format!(" --to={}", quoted(to)),
        Some(to) => format!(" --to {}", quoted(to)),
        None => String::new(),
    };
    let flags = format!("{target}{filter}");
    suggestion::print(online, "restore", &removal.queue, &flags);
}

/// Returns whether the disk of any node is low.
fn is_disk_low(online: &Online) -> bool {
    let Some(status) = try_get_answer::<Status>(online, "/api/v1/status") else {
        return false;
    };

    let mut statuses = vec![&status.json];
    statuses.extend(parts(&status.json).iter().map(|part| part.json));
    statuses.into_iter().any(has_disk_alarm)
}

fn has_disk_alarm(status: &Value) -> bool {
    let alarms = items(&status[field!(Status.alarms)]);
    let warnings = items(&status[field!(Status.warnings)]);
    let mut codes = alarms.iter().chain(warnings).map(|alarm| &alarm["code"]);
    codes.any(|code| code == "disk-full" || code == "disk-filling")
}
