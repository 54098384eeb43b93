//! What a change of a policy or of a queue's settings does to the existing queues.
//!
//! A dry run and the real request both take the same preview, on every shard of every node, before
//! anything changes.

mod overflow;
mod proposal;
mod tally;
mod wording;

pub(crate) use proposal::Proposal;

use crate::access::Caller;
use crate::api::{App, refusal};
use crate::nodes::{Nodes, previews};
use crate::problem::Problem;
use crate::values::UNLIMITED_RETENTION;
use axum::http::StatusCode;
use futures_util::future::{join, try_join_all};
use overflow::OverflowCounter;
use packhorse_access::{Principal, Role};
use packhorse_api::impact::Impact;
use packhorse_broker::{
    Command, PolicyReply, PreviewSlice, ProposedChange, Reply, RoutingReply, SettingsCommand,
};
use packhorse_model::ShardId;
use std::sync::Arc;
use std::time::Duration;

/// How long the other nodes may take to count. A real change should not wait long for a node that
/// hangs, and must still be made within the time limit of its request.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(10);
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);

/// The code with which a node refuses a change that erases what the user may not erase.
pub(crate) const ERASES_RETAINED: &str = "erases-retained";

/// Returns what a change would do on all nodes.
pub(crate) async fn preview(
    app: &Arc<App>,
    caller: &Caller,
    proposal: &Proposal,
    is_dry_run: bool,
) -> Result<Impact, Problem> {
    let user = caller.principal();
    let timeout = if is_dry_run {
        DRY_RUN_TIMEOUT
    } else {
        CHANGE_TIMEOUT
    };

    let nodes = Nodes::list(app, user).await?;
    let others = previews::ask_others(&nodes, proposal, timeout);
    let (here, others) = join(preview_here(app, user, proposal), others).await;

    let mut impact = here?;
    for other in others? {
        match other {
            Ok(part) => tally::add_node(&mut impact, part),
            Err(why) => impact.missing_nodes.push(why),
        }
    }
    check_missing_nodes(app, user, proposal, &impact)?;

    tally::shorten(&mut impact, tally::LISTED_QUEUES);
    impact.dry_run = is_dry_run;
    impact.summary = wording::summarize(&impact);
    Ok(impact)
}

/// As [`preview`], before a real change. That change reports its own errors, so a failed preview
/// stops it only if it might erase retained messages without the right.
pub(crate) async fn before_change(
    app: &Arc<App>,
    caller: &Caller,
    proposal: &Proposal,
) -> Result<Option<Impact>, Problem> {
    // A gateway that is embedded without the runtime gets only the plain queue commands.
    if app.node.accounts().is_none() {
        return Ok(None);
    }

    let is_dry_run = false;
    match preview(app, caller, proposal, is_dry_run).await {
        Ok(impact) => Ok(Some(impact)),
        Err(problem) if may_lack_manage(app, caller.principal(), proposal) => Err(problem),
        Err(_) => Ok(None),
    }
}

/// Returns whether a user could make this change without the right to erase from its queues.
fn may_lack_manage(app: &App, user: &Principal, proposal: &Proposal) -> bool {
    proposal.is_about_policy() && app.node.access().role(user) != Some(Role::Admin)
}

/// Fails if a node has not checked that the user may erase what a new size limit removes there.
fn check_missing_nodes(
    app: &App,
    user: &Principal,
    proposal: &Proposal,
    impact: &Impact,
) -> Result<(), Problem> {
    let Some(why) = impact.missing_nodes.first() else {
        return Ok(());
    };
    let changes_size_limit = impact.settings.iter().any(|change| {
        let is_lifted = change.new.as_ref().is_some_and(|new| new.value.is_null());
        change.setting == "retain_bytes" && !is_lifted
    });
    if !changes_size_limit || !may_lack_manage(app, user, proposal) {
        return Ok(());
    }

    let detail = format!(
        "the change puts another retain_bytes in force, which may erase retained messages, and \
         {why}; try again when it answers, or ask an administrator"
    );
    Err(Problem::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "node-unavailable",
        detail,
    ))
}

/// Returns what a change would do on this node, without the summary.
pub(crate) async fn preview_here(
    app: &App,
    user: &Principal,
    proposal: &Proposal,
) -> Result<Impact, Problem> {
    crate::api::ready(app)?;
    let change = proposal.parse()?;
    let mut impact = Impact::default();
    let mut overflows = OverflowCounter::new(app);

    let mut unfinished = Vec::from_iter((0..app.gateway.shards()).map(|shard| Cursor {
        shard: ShardId(shard),
        after: None,
    }));
    while !unfinished.is_empty() {
        let asked = unfinished
            .iter()
            .map(|at| next_slice(app, user, &change, at));
        let slices = try_join_all(asked).await?;

        for (cursor, slice) in unfinished.iter_mut().zip(slices) {
            cursor.after = slice.next;
            for queue in slice.queues {
                let dropped = overflows.count(&queue).await;
                tally::add_queue(&mut impact, &queue, dropped);
            }
        }
        unfinished.retain(|cursor| cursor.after.is_some());
        tally::shorten(&mut impact, tally::SHARED_QUEUES);
    }
    Ok(impact)
}

/// Where the preview of one shard continues.
struct Cursor {
    shard: ShardId,
    after: Option<packhorse_model::QueueId>,
}

async fn next_slice(
    app: &App,
    user: &Principal,
    change: &ProposedChange,
    cursor: &Cursor,
) -> Result<PreviewSlice, Problem> {
    let preview = SettingsCommand::Preview {
        change: change.clone(),
        after: cursor.after,
    };
    let command = Command::As {
        user: user.clone(),
        command: Box::new(Command::Settings(preview)),
    };

    match app.gateway.ask(cursor.shard, command).await? {
        Reply::Routing(RoutingReply::Policies(PolicyReply::Preview(slice))) => Ok(slice),
        other => Err(refusal(other)),
    }
}

/// Returns the warnings for a change that leaves some retention without a size limit, if it does.
pub(crate) fn retention_warnings(app: &App, is_unlimited: bool) -> Vec<String> {
    if is_unlimited && app.node.database.get().is_some() {
        vec![UNLIMITED_RETENTION.into()]
    } else {
        Vec::new()
    }
}

/// As [`retention_warnings`], for the existing queues that a change affects.
pub(crate) fn warnings(app: &App, impact: Option<&Impact>) -> Vec<String> {
    let is_unlimited = impact.is_some_and(|impact| impact.unlimited_retention > 0);
    retention_warnings(app, is_unlimited)
}
