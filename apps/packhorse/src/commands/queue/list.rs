//! `packhorse queue list`. The API pages by name, so filtering and sorting happen here.

use crate::client::http::{Method, Reply, call};
use crate::client::options::Online;
use crate::client::paging::get_node_pages;
use crate::client::url::query;
use crate::output::format::blocked_producers;
use crate::output::nodes::NodeColumn;
use crate::output::table::Row;
use crate::{CommandResult, End, output};
use clap::{Args, ValueEnum};
use packhorse_api::filter::NameFilter;
use packhorse_api::nodes::CLUSTER;
use packhorse_api::queues::{Queue, QueuePage};
use packhorse_model::sort_by_key;
use packhorse_runtime::parse_millis;
use serde_json::Value;
use std::cmp::Reverse;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

const PATH: &str = "/api/v1/queues";
const HEADER: [&str; 8] = [
    "QUEUE",
    "READY",
    "ACQUIRED",
    "DEPTH",
    "BYTES",
    "CONSUMERS",
    "ENQUEUED",
    "ACKNOWLEDGED",
];
/// The columns that appear once a listed queue has retention or retained messages.
const RETENTION_HEADER: [&str; 2] = ["RETAINED", "RETAINED BYTES"];
/// The columns that appear in a cluster of several nodes.
const CLUSTER_HEADER: [&str; 2] = ["HOME", "TRANSFERRED"];
const MIN_INTERVAL_MS: u64 = 100;
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

#[derive(Args)]
pub(crate) struct QueueList {
    /// List at most N entries, from 1 to 1000
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Start after this queue name
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// List only names that contain this text or match this pattern, such as orders.# or *eu*
    #[arg(long, value_name = "PATTERN")]
    filter: Option<String>,
    /// Sort by this column, with the largest number first
    #[arg(long, value_name = "COLUMN", ignore_case = true)]
    sort: Option<Column>,
    /// Reverse the order
    #[arg(long)]
    reverse: bool,
    /// Repeat the list until interrupted [default interval: 2s]
    #[arg(long, value_name = "INTERVAL", num_args = 0..=1, default_missing_value = "2s", value_parser = parse_interval)]
    watch: Option<Duration>,
    #[command(flatten)]
    online: Online,
}

#[derive(Clone, Copy, ValueEnum)]
enum Column {
    #[value(alias = "queue")]
    Name,
    Ready,
    #[value(aliases = ["unacked", "unacknowledged"])]
    Acquired,
    #[value(alias = "messages")]
    Depth,
    #[value(alias = "size")]
    Bytes,
    Consumers,
    Enqueued,
    Acknowledged,
    Age,
    #[value(alias = "retained-bytes")]
    Retained,
}

impl Column {
    /// Returns the value over all nodes, which is 0 for the name.
    fn of(self, queue: &Value) -> u64 {
        let field = match self {
            Column::Name => return 0,
            Column::Ready => "ready",
            Column::Acquired => "acquired",
            Column::Depth => "depth",
            Column::Bytes => "bytes",
            Column::Consumers => "consumers",
            Column::Enqueued => "enqueued_total",
            Column::Acknowledged => "acknowledged_total",
            Column::Age => "oldest_age_ms",
            Column::Retained => "retained_bytes",
        };
        queue[CLUSTER][field]
            .as_u64()
            .or(queue[field].as_u64())
            .unwrap_or(0)
    }
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match parse_millis(text)? {
        ms @ MIN_INTERVAL_MS.. => Ok(Duration::from_millis(ms)),
        ms => Err(format!(
            "must be at least {MIN_INTERVAL_MS} ms, got {ms} ms; for seconds, write {ms}s"
        )),
    }
}

#[expect(clippy::disallowed_methods, reason = "the interval of --watch")]
pub(crate) fn run(args: &QueueList) -> CommandResult {
    print(args)?;
    let Some(interval) = args.watch else {
        return Ok(());
    };

    while output::is_open() {
        outln!("");
        std::thread::sleep(interval);
        match print(args) {
            // A watch outlasts a restart of the broker.
            Err(End::Unreachable(why)) => errln!(
                "packhorse: {}",
                output::escape(&crate::client::endpoint::redact(&why))
            ),
            result => result?,
        }
    }
    Ok(())
}

fn print(args: &QueueList) -> CommandResult {
    let online = &args.online;
    let is_sorted = args.sort.is_some() || args.reverse;
    let mut queues = Vec::new();
    let mut nodes = NodeColumn::default();
    if is_sorted || args.filter.is_some() {
        let selected = select(args)?;
        if online.json {
            output::write(selected.json.to_string().as_bytes());
            return Ok(());
        }
        let selected = selected.widened();
        nodes.add_page(&selected.json);
        queues = selected.decode::<QueuePage>()?.body.queues;
    } else {
        let add = |page: QueuePage| queues.extend(page.queues);
        nodes = get_node_pages(online, PATH, &[], args.limit, args.after.as_deref(), add)?;
    }

    if args.watch.is_some() && !online.json && io::stdout().is_terminal() {
        output::record(io::stdout().write_all(CLEAR_SCREEN));
    }

    let mut rows: Vec<Row> = queues.iter().map(row).collect();
    let mut header = HEADER.to_vec();
    if queues.iter().any(|queue| queue.retained.is_some()) {
        header.extend(RETENTION_HEADER);
        for (row, queue) in rows.iter_mut().zip(&queues) {
            let figures = [queue.retained, queue.retained_bytes].map(Option::unwrap_or_default);
            row.cells.extend(cells![figures[0], figures[1]]);
        }
    }

    if queues.iter().any(|queue| queue.transferred_total.is_some()) {
        header.extend(CLUSTER_HEADER);
        for (row, queue) in rows.iter_mut().zip(&queues) {
            let transferred = queue.transferred_total.unwrap_or_default();
            row.cells.extend(cells![queue.home_node, transferred]);
        }
    }

    // A table puts blocked rows first. To keep the chosen order, the others get an empty cause.
    if is_sorted && rows.iter().any(|row| row.blocked.is_some()) {
        for row in &mut rows {
            row.blocked.get_or_insert_default();
        }
    }

    nodes.table(&header, rows).print_unless_json(online.json);
    Ok(())
}

fn row(queue: &Queue) -> Row {
    let counts = &queue.counts;
    let mut row = Row::new(cells![
        queue.name,
        counts.ready,
        counts.acquired,
        counts.depth,
        counts.bytes,
        counts.consumers,
        counts.enqueued_total,
        counts.acknowledged_total
    ]);
    if counts.blocked_producers > 0 {
        row.blocked = Some(blocked_producers(counts.blocked_producers));
    }
    row
}

/// Reads all pages, and returns the chosen queues as one page.
fn select(args: &QueueList) -> Result<Reply, End> {
    let filter = NameFilter::new(args.filter.as_deref().unwrap_or_default());
    let mut queues = Vec::new();
    let mut after = args.after.clone();
    let mut last = loop {
        let query = query(&[("limit", Some("1000")), ("after", after.as_deref())]);
        let mut page = call(&args.online, Method::GET, &format!("{PATH}{query}"), "")?;
        let Some(Value::Array(listed)) = page.json.get_mut("queues") else {
            return Ok(page);
        };
        queues.extend(
            listed
                .drain(..)
                .filter(|queue| filter.matches(queue["name"].as_str().unwrap_or_default())),
        );

        after = page.json["next"].as_str().map(Into::into);
        if after.is_none() {
            break page;
        }
    };

    sort_by_key(&mut queues, |queue| {
        Reverse(args.sort.map(|column| column.of(queue)))
    });
    if args.reverse {
        queues.reverse();
    }
    queues.truncate(args.limit.map_or(usize::MAX, |limit| limit as usize));

    last.json["queues"] = queues.into();
    Ok(last)
}
