//! The commands `connection`, `session` and `link`.

use crate::CommandResult;
use crate::client::http::{Answer, Method, get, request};
use crate::client::options::Online;
use crate::client::paging::get_node_pages;
use crate::client::scope;
use crate::client::url::{encode, query};
use crate::output::escape;
use crate::output::format::age;
use crate::output::nodes::print_fields;
use crate::output::table::Row;
use clap::{Args, Subcommand};
use packhorse_api::clients::{BlockedState, Client, Connection, Link, Session};
use packhorse_api::{Page, Response, field};

/// `F` has the filters that only one resource takes.
#[derive(Subcommand)]
pub(crate) enum Verb<F: Args> {
    /// List those that are open
    #[command(arg = scope::node_flag())]
    List {
        #[command(flatten)]
        filters: F,
        /// Only those of this connection
        #[arg(long, value_name = "ID")]
        connection: Option<String>,
        /// Only those of this user
        #[arg(long, value_name = "NAME")]
        of_user: Option<String>,
        /// List at most N entries, from 1 to 1000
        #[arg(long, value_name = "N")]
        limit: Option<u32>,
        /// Start after this ID
        #[arg(long, value_name = "ID")]
        after: Option<String>,
        #[command(flatten)]
        online: Online,
    },
    /// Show all details of one
    #[command(arg = scope::node_flag())]
    Show {
        /// ID from the list
        id: String,
        #[command(flatten)]
        online: Online,
    },
    /// Close one; its unacknowledged messages return to their queues
    #[command(arg = scope::node_flag())]
    Close {
        /// ID from the list
        id: String,
        /// Reason that the client is told and the log records
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        online: Online,
    },
}

#[derive(Args)]
pub(crate) struct NoFilters;

#[derive(Args)]
pub(crate) struct LinkFilters {
    /// Only the links of this queue
    #[arg(long, value_name = "NAME")]
    pub(crate) queue: Option<String>,
}

/// A connection, a session or a link.
pub(crate) trait Resource: Response {
    const NOUN: &str;
    const ID_FIELD: &str;
    const HEADINGS: &[&str];

    fn identity(&self) -> (&str, &Client);

    fn row(&self) -> Row;
}

impl Resource for Connection {
    const NOUN: &str = "connection";
    const ID_FIELD: &str = field!(Connection.id);
    const HEADINGS: &[&str] = &[
        "ID",
        "PEER",
        "USER",
        "CONTAINER",
        "ENCRYPTED",
        "AGE",
        "SESSIONS",
        "LINKS",
    ];

    fn identity(&self) -> (&str, &Client) {
        (&self.id, &self.client)
    }

    fn row(&self) -> Row {
        Row {
            cells: cells![
                self.id,
                self.client.peer,
                self.client.user,
                self.client.container,
                self.encrypted,
                age(self.age_ms),
                self.sessions,
                self.links
            ],
            blocked: blocked_by(&self.blocked),
        }
    }
}

impl Resource for Session {
    const NOUN: &str = "session";
    const ID_FIELD: &str = field!(Session.id);
    const HEADINGS: &[&str] = &["ID", "CONNECTION", "USER", "CONTAINER", "LINKS"];

    fn identity(&self) -> (&str, &Client) {
        (&self.id, &self.client)
    }

    fn row(&self) -> Row {
        Row::new(cells![
            self.id,
            self.connection,
            self.client.user,
            self.client.container,
            self.links
        ])
    }
}

impl Resource for Link {
    const NOUN: &str = "link";
    const ID_FIELD: &str = field!(Link.id);
    const HEADINGS: &[&str] = &[
        "ID",
        "ROLE",
        "ADDRESS",
        "CREDIT",
        "UNSETTLED",
        "USER",
        "CONTAINER",
        "SELECTOR",
        "NAME",
    ];

    fn identity(&self) -> (&str, &Client) {
        (&self.id, &self.client)
    }

    fn row(&self) -> Row {
        Row {
            cells: cells![
                self.id,
                self.role,
                self.address,
                self.credit,
                self.unsettled,
                self.client.user,
                self.client.container,
                self.selector,
                self.name
            ],
            blocked: blocked_by(&self.blocked),
        }
    }
}

fn blocked_by(state: &BlockedState) -> Option<String> {
    if !state.blocked {
        return None;
    }

    let addresses = Vec::from_iter(state.blocked_by.iter().map(String::as_str));
    let cause = if addresses.is_empty() {
        "the full data disk".into()
    } else {
        addresses.join(", ")
    };
    Some(format!("blocked by {cause}"))
}

/// `queue` returns the queue that the filters name.
pub(crate) fn run<P: Page<Item: Resource>, F: Args>(
    verb: &Verb<F>,
    queue: fn(&F) -> Option<&str>,
) -> CommandResult {
    let noun = P::Item::NOUN;
    let path = format!("/api/v1/{noun}s");

    match verb {
        Verb::List {
            filters,
            connection,
            of_user,
            limit,
            after,
            online,
        } => {
            let filters = [
                ("connection", connection.as_deref()),
                ("user", of_user.as_deref()),
                ("queue", queue(filters)),
            ];

            let mut rows = Vec::new();
            let nodes = get_node_pages(
                online,
                &path,
                &filters,
                *limit,
                after.as_deref(),
                |page: P| {
                    rows.extend(page.into_items().iter().map(Resource::row));
                },
            )?;

            nodes
                .table(P::Item::HEADINGS, rows)
                .print_unless_json(online.json);
            Ok(())
        }

        Verb::Show { id, online } => get(
            online,
            &format!("{path}/{}", encode(id)),
            |item: Answer<P::Item>| {
                print_fields("ID", P::Item::ID_FIELD, &item.json);
            },
        ),

        Verb::Close { id, reason, online } => {
            let path = format!(
                "{path}/{}{}",
                encode(id),
                query(&[("reason", reason.as_deref())])
            );
            request(
                online,
                Method::DELETE,
                &path,
                "",
                |closed: Answer<P::Item>| {
                    let (id, client) = closed.body.identity();
                    outln!(
                        "{noun} {} of {} closed",
                        escape(id),
                        escape(&client.container)
                    );
                },
            )
        }
    }
}
