//! Dead letters by reason and original queue. Counting visits every dead letter, so this page is
//! not live.

use super::table::{ROWS, Table};
use crate::console::form::url;
use crate::console::format::{Number, Text};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::messages::DeadLetterGroup as Group;
use packhorse_model::{SortedMap, sort_by_key};
use std::cmp::Reverse;

/// The dead letters of one reason in one queue.
struct Reason {
    queue: String,
    name: String,
    messages: u64,
    /// The largest first.
    origins: Vec<Group>,
}

impl Reason {
    fn url(&self, page: &str, origin: &str) -> String {
        url(
            &format!("/console/{page}"),
            &[
                ("name", &self.queue),
                ("reason", &self.name),
                ("origin", origin),
            ],
        )
    }
}

#[derive(Template)]
#[template(path = "dead_letters.html")]
struct DeadLetters<'a> {
    visit: &'a Visit,
    table: Table<'a>,
    reasons: Vec<Reason>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let mut table = Table::new(visit);
    let mut reasons = Vec::new();
    let queues = visit.get(routes::list_dead_letter_queues()).await?.queues;
    for queue in table.page(queues) {
        let groups = visit.list_all(routes::count_dead_letters(&queue)).await?;
        reasons.extend(by_reason(&queue, groups));
    }

    for reason in &mut reasons {
        if table.sort == "age" {
            sort_by_key(&mut reason.origins, |group| Reverse(group.oldest_age_ms));
        }
        if table.reverse {
            reason.origins.reverse();
        }
    }

    sort_by_key(&mut reasons, |reason| Reverse(reason.messages));
    let content = DeadLetters {
        visit,
        table,
        reasons,
    };
    Ok(Page::new("Dead letters", &content))
}

/// Groups dead letters by reason, and sums them by origin. Each page of the API counts a part of
/// the queue, so a group can occur several times.
fn by_reason(queue: &str, groups: Vec<Group>) -> impl Iterator<Item = Reason> {
    let mut reasons: SortedMap<String, SortedMap<String, Group>> = SortedMap::new();
    for group in groups {
        let merge = |sum: &mut Group| {
            sum.messages += group.messages;
            sum.oldest_age_ms = sum.oldest_age_ms.max(group.oldest_age_ms);
        };
        reasons
            .entry(group.reason.clone())
            .or_default()
            .entry(group.origin.clone())
            .and_modify(merge)
            .or_insert(group);
    }

    reasons.into_iter().map(move |(name, origins)| {
        let mut origins = Vec::from_iter(origins.into_values());
        sort_by_key(&mut origins, |group| Reverse(group.messages));
        Reason {
            queue: queue.into(),
            name,
            messages: origins.iter().map(|group| group.messages).sum(),
            origins,
        }
    })
}
