//! Combines the pages of several nodes.

use super::answers::{NodeAnswer, cluster, failure, label, sum, sum_copies};
use super::calls::{Call, Nodes};
use super::reach::{List, Statistics};
use super::with_parameter;
use crate::problem::Problem;
use crate::request::Parameters;
use futures_util::future::BoxFuture;
use packhorse_api::merge::Merge;
use packhorse_api::nodes::{CLUSTER, items};
use packhorse_api::retention::Trace;
use packhorse_api::retention::{Restorable, RestorableList};
use packhorse_api::{Response, field};
use packhorse_model::{SortedMap, SortedSet};
use serde_json::{Value, json};

/// Merges the nodes' pages by key. The result ends at the lowest of their cursors, because that
/// node may have more items from there on.
pub(super) fn merge(
    mut answers: Vec<NodeAnswer>,
    list: List,
    statistics: Statistics,
    limit: usize,
) -> NodeAnswer {
    if let Some(refusal) = failure(&answers) {
        return refusal;
    }

    let mut next = answers
        .iter()
        .filter_map(|answer| answer.body["next"].as_str())
        .min()
        .map(str::to_owned);
    let mut copies = SortedMap::<String, Vec<Option<Value>>>::new();
    let count = answers.len();
    for (index, answer) in answers.iter_mut().enumerate() {
        for item in answer.body[list.field].as_array_mut().into_iter().flatten() {
            if let Some(key) = item[list.key].as_str()
                && next.as_deref().is_none_or(|next| key <= next)
            {
                let of_key = copies
                    .entry(key.into())
                    .or_insert_with(|| vec![None; count]);
                of_key[index] = Some(item.take());
            }
        }
    }

    if copies.len() > limit {
        next = copies.keys().nth(limit - 1).cloned();
    }

    let mut body = json!({ "next": next, CLUSTER: cluster(&answers, &[]) });
    body[list.field] = copies
        .into_values()
        .take(limit)
        .map(|copies| sum_copies(&answers, copies, statistics))
        .collect();
    NodeAnswer::combined(body)
}

pub(super) fn join_traces(answers: Vec<NodeAnswer>) -> NodeAnswer {
    let lists = [
        field!(Trace.copies),
        field!(Trace.searched),
        field!(Trace.unroutable),
    ];
    join::<Trace>(answers, &lists)
}

/// Joins the lists of a report, and names the node in each item.
fn join<Report: Merge>(answers: Vec<NodeAnswer>, lists: &[&str]) -> NodeAnswer {
    let mut combined = sum(answers.clone(), Statistics::of::<Report>(&[]));
    if !combined.is_ok() {
        return combined;
    }

    for &list in lists {
        let mut joined = Vec::new();
        for answer in &answers {
            for mut item in items(&answer.body[list]).iter().cloned() {
                label(&mut item, &answer.node);
                joined.push(item);
            }
        }
        combined.body[list] = items(&answers[0].body[list]).into();
        combined.body[CLUSTER][list] = joined.into();
    }
    combined
}

/// Joins the nodes' pages of removals. The result ends at the lowest of their cursors, so that it
/// has all parts of each removal.
pub(super) fn join_removals(answers: Vec<NodeAnswer>) -> NodeAnswer {
    const LIST: &str = field!(RestorableList.removals);
    let cursors = answers.iter().map(|answer| &answer.body["next"]);
    let next = cursors.filter_map(Value::as_str).min().map(str::to_owned);

    let mut combined = join::<RestorableList>(answers, &[LIST]);
    if !combined.is_ok() {
        return combined;
    }

    // This node's own list ends there too, so that one cursor continues both.
    let end_page = |page: &mut Value| {
        if let Some(next) = &next
            && let Some(removals) = page[LIST].as_array_mut()
        {
            removals.retain(|removal| {
                Restorable::from_json(removal).is_ok_and(|removal| removal.page_key() <= *next)
            });
        }
        page["next"] = next.clone().into();
    };
    end_page(&mut combined.body);
    end_page(&mut combined.body[CLUSTER]);
    combined
}

/// Unites the names of the dead-letter queues.
pub(super) fn unite(mut answers: Vec<NodeAnswer>) -> NodeAnswer {
    if let Some(refusal) = failure(&answers) {
        return refusal;
    }

    let names = answers
        .iter()
        .flat_map(|answer| items(&answer.body["queues"]))
        .filter_map(Value::as_str);
    let mut cluster = cluster(&answers, &["queues"]);
    cluster["queues"] = SortedSet::from_iter(names).iter().copied().collect();
    answers[0].body[CLUSTER] = cluster;
    answers.swap_remove(0)
}

/// Lists this node's items, and then those of the others by name. The cursor `AFTER@NODE` continues
/// on another node.
pub(super) async fn chain(
    nodes: &Nodes,
    local: BoxFuture<'_, NodeAnswer>,
    call: &Call,
    list: List,
    query: &Parameters,
) -> Result<NodeAnswer, Problem> {
    let page_after = |after| Call {
        uri: with_parameter(&call.uri, "after", after),
        ..call.clone()
    };
    let cursor = query
        .get("after")
        .and_then(|after| after.split_once('@'))
        .filter(|(_, node)| nodes.contains(node));
    let first = match cursor {
        Some((after, node)) => nodes.ask(node, &page_after(Some(after))).await,
        None => local.await,
    };
    if first.is_unknown() && (cursor.is_none() || first.status == 400) {
        return Ok(first);
    }

    let mut body = json!({ list.field: [], "next": null });
    if first.is_ok() && cursor.is_none() {
        body = first.body.clone();
    }

    // In the middle of one node's items, the other nodes have nothing to add.
    let needs_others = query.given("after").is_none() || first.body["next"].is_null();
    let mut answers = vec![first];
    if needs_others {
        let current_node = cursor.map_or("", |(_, node)| node);
        answers.extend(nodes.ask_others(current_node, &page_after(None)).await);
    }
    if cursor.is_none()
        && let Some(refusal) = failure(&answers)
    {
        return Ok(refusal);
    }

    let limit = if list.key.is_empty() {
        usize::MAX
    } else {
        query.limit()?
    };
    let mut cluster_view = cluster(&answers, &[]);
    let page = concatenate(answers, &nodes.app.node.name, list, limit);
    // This node's reason for finding nothing does not hold if another has found something.
    let has_found = !page.items.is_empty() || page.next.is_some();
    if has_found && let Some(fields) = body.as_object_mut() {
        fields.remove("detail");
    }
    cluster_view[list.field] = page.items.into();
    cluster_view["next"] = page.next.into();
    if list.field == "transactions" {
        let has_more_here = body["more"] == true;
        body["more"] = has_more_here.into();
        cluster_view["more"] = page.has_more.into();
    }

    body[CLUSTER] = cluster_view;
    Ok(NodeAnswer::combined(body))
}

/// One page with the items of several nodes.
struct ChainedPage {
    items: Vec<Value>,
    next: Option<String>,
    /// Can be true without `next`, because local transactions have no key.
    has_more: bool,
}

/// Joins the nodes' pages, up to `limit` items or up to the first node that has a further page.
fn concatenate(answers: Vec<NodeAnswer>, here: &str, list: List, limit: usize) -> ChainedPage {
    let cursor = |after: &Value, node: &str| {
        let after = after.as_str()?;
        let suffix = format!("@{node}");
        Some(if node == here || after.ends_with(&suffix) {
            after.into()
        } else {
            format!("{after}{suffix}")
        })
    };

    let mut page = Vec::new();
    let mut last = None;
    for NodeAnswer { node, mut body, .. } in answers {
        for item in body[list.field].as_array_mut().into_iter().flatten() {
            if page.len() == limit {
                return ChainedPage {
                    items: page,
                    next: last,
                    has_more: true,
                };
            }
            last = cursor(&item[list.key], &node);
            label(item, &node);
            page.push(item.take());
        }

        if body["next"].is_string() || body["more"] == true {
            return ChainedPage {
                items: page,
                next: cursor(&body["next"], &node),
                has_more: true,
            };
        }
    }

    ChainedPage {
        items: page,
        next: None,
        has_more: false,
    }
}
