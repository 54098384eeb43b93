//! `packhorse operation`.

use crate::client::http::{Method, call, fetch};
use crate::client::operation::operation_path;
use crate::client::options::Online;
use crate::output::table::Table;
use crate::{CommandResult, End};
use clap::{Args, Subcommand};
use packhorse_api::operations::{Operation, OperationList, OperationState};

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List running and recent operations, newest first
    List(Online),
    /// Show the progress of an operation
    Show(Target),
    /// Cancel an operation; what it has done stays done
    Cancel(Target),
}

#[derive(Args)]
pub(crate) struct Target {
    /// ID of the operation, such as 7, or 7@b on another node
    #[arg(value_parser = parse_id)]
    id: String,
    #[command(flatten)]
    online: Online,
}

fn parse_id(text: &str) -> Result<String, std::num::ParseIntError> {
    let number = text.split_once('@').map_or(text, |(number, _)| number);
    number.parse::<u64>()?;
    Ok(text.into())
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    let (method, Target { id, online }) = match verb {
        Verb::List(online) => {
            let Some(reply) = fetch(online, &Method::GET, "/api/v1/operations", "")? else {
                return Ok(());
            };
            // Only the warnings about missing nodes are needed: each id already names its node.
            crate::output::nodes::NodeColumn::default().add_page(&reply.json);
            print(&reply.widened().decode::<OperationList>()?.body.operations);
            return Ok(());
        }
        Verb::Show(target) => (Method::GET, target),
        Verb::Cancel(target) => (Method::DELETE, target),
    };

    let answer = call(online, method, &operation_path(id), "")?.decode::<Operation>()?;
    let is_running = answer.body.state == OperationState::Running;
    if online.json {
        outln!("{}", answer.json);
    } else {
        print(&[answer.body]);
    }

    if is_running && matches!(verb, Verb::Cancel(_)) {
        return Err(End::Refused(format!(
            "operation {id} is canceled, but has not stopped yet; see `packhorse operation show {id}`"
        )));
    }
    Ok(())
}

fn print(operations: &[Operation]) {
    let mut table = Table::new(&[
        "ID", "KIND", "QUEUE", "TARGET", "USER", "STATE", "SCANNED", "TOTAL", "MESSAGES",
        "SKIPPED", "DETAIL",
    ]);

    for Operation {
        id,
        kind,
        queue,
        target,
        user,
        state,
        scanned,
        total,
        messages,
        skipped,
        detail,
        dry_run,
        ..
    } in operations
    {
        let kind = if *dry_run {
            format!("{kind} (dry run)")
        } else {
            kind.to_string()
        };
        let state = state.as_str();
        table.row(cells![
            id, kind, queue, target, user, state, scanned, total, messages, skipped, detail
        ]);
    }

    table.print();
}
