//! The flag `--permanent`, the line that says how to undo a removal, and `queue restorable`.

use crate::CommandResult;
use crate::client::endpoint::Endpoint;
use crate::client::http::{Method, fetch, try_get};
use crate::client::options::Online;
use crate::client::url::query;
use crate::output::escape;
use crate::output::format::{count, count_is, quoted, utc};
use crate::output::nodes::NodeColumn;
use crate::output::table::Table;
use clap::Args;
use packhorse_api::retention::{Restorable, RestorableList};
use packhorse_api::status::Status;
use packhorse_http::values::format_time;

const PATH: &str = "/api/v1/restorable";

#[derive(Args, Clone, Copy)]
pub(crate) struct Undo {
    /// Keep nothing for `packhorse queue restore`, a replay or a trace
    #[arg(long)]
    permanent: bool,
}

impl Undo {
    /// Adds the flag to the query of a removal.
    pub(crate) fn apply(self, path: String) -> String {
        if !self.permanent {
            return path;
        }

        let separator = if path.contains('?') { '&' } else { '?' };
        format!("{path}{separator}permanent=true")
    }

    /// Runs a removal, and prints how to undo it. That goes to standard error, because scripts read
    /// the result. `queue` is `None` if the removal names no queue, as that of a topic does.
    pub(crate) fn run(
        self,
        online: &Online,
        queue: Option<&str>,
        remove: impl FnOnce() -> CommandResult,
    ) -> CommandResult {
        if self.permanent {
            return remove();
        }

        let path = format!("{PATH}{}", query(&[("queue", queue)]));
        let list = || try_get::<RestorableList>(online, &path);
        let Some(before) = list() else {
            return remove();
        };
        let since = format!(" --since {}", format_time(before.next_since_ms));
        let before = before.merged();

        // A removal that fails or is canceled may still have removed a part.
        let result = remove();
        for mut removal in list().map(RestorableList::merged).unwrap_or_default() {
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
            }
            print_offer(online, &removal, &filter);
        }
        result
    }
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
    errln!(
        "packhorse: {kept} kept until {}; to undo, run:",
        utc(removal.until_ms)
    );

    let name = quoted(&removal.queue);
    let target = match &removal.to {
        Some(to) if to.starts_with('-') => format!(" --to={}", quoted(to)),
        Some(to) => format!(" --to {}", quoted(to)),
        None => String::new(),
    };
    let flags = format!("{target}{filter}{}", url_flag(online).unwrap_or_default());
    let arguments = if removal.queue.starts_with('-') {
        format!("{flags} -- {name}")
    } else {
        format!(" {name}{flags}")
    };
    errln!("packhorse queue restore{}", escape(&arguments));
}

fn is_disk_low(online: &Online) -> bool {
    try_get::<Status>(online, "/api/v1/status?cluster=false").is_some_and(|status| {
        let mut alarms = status.alarms.iter().chain(&status.warnings);
        alarms.any(|alarm| matches!(alarm.code.as_str(), "disk-full" | "disk-filling"))
    })
}

/// Repeats `--url` without its credentials, so that the pasted command reaches the same broker.
pub(crate) fn url_flag(online: &Online) -> Option<String> {
    std::env::args_os().find(|word| word.to_string_lossy().starts_with("--url"))?;
    let endpoint = Endpoint::http(&online.url).ok()?;
    let scheme = if endpoint.tls { "https" } else { "http" };
    Some(format!(
        " --url {}",
        quoted(&format!("{scheme}://{endpoint}"))
    ))
}

pub(crate) fn list(online: &Online) -> CommandResult {
    let Some(reply) = fetch(online, &Method::GET, PATH, "")? else {
        return Ok(());
    };
    NodeColumn::default().add_page(&reply.json);

    let mut table = Table::new(&[
        "QUEUE",
        "REMOVED",
        "MESSAGES",
        "AT",
        "DELETED BY",
        "KEPT UNTIL",
        "REMOVAL",
    ]);
    for found in reply.widened().decode::<RestorableList>()?.body.merged() {
        let what = if found.deleted { "queue" } else { "messages" };
        table.row(cells![
            found.queue,
            what,
            found.messages,
            utc(found.removed_ms),
            found.user,
            utc(found.until_ms),
            found.removal
        ]);
    }
    table.print();
    Ok(())
}
