//! The progress of bulk moves, retries and deletions.

use super::table::Table;
use crate::console::format::{Number, Text};
use crate::console::layout::Page;
use crate::console::visit::Visit;
use crate::problem::Problem;
use crate::routes;
use askama::Template;
use packhorse_api::operations::{Operation, OperationList, OperationState};

#[derive(Template)]
#[template(path = "operations.html")]
struct Operations<'a> {
    visit: &'a Visit,
    operations: Vec<Operation>,
    table: Table<'a>,
}

pub(super) async fn page(visit: &Visit) -> Result<Page, Problem> {
    let OperationList { mut operations } = visit.get(routes::list_operations()).await?;
    let mut table = Table::new(visit);
    operations.retain(|operation| table.matches(&[&operation.queue, &operation.user]));

    let operations = table.sorted_page(operations, |operation, column| match column {
        "messages" => operation.messages,
        "skipped" => operation.skipped,
        "time" => operation.elapsed_ms,
        _ => 0,
    });
    let content = Operations {
        visit,
        operations,
        table,
    };
    Ok(Page::new("Operations", &content))
}
