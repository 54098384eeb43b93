//! `packhorse lane`.

use super::{progress_headings, with_progress};
use crate::CommandResult;
use crate::client::http::{Answer, get};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::scope;
use crate::client::url::encode;
use crate::output::nodes::print_fields;
use clap::Subcommand;
use packhorse_api::field;
use packhorse_api::network::{Lane, LanePage};

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// List incoming and outgoing lanes, with the reason for any stall
    #[command(arg = scope::node_flag())]
    List {
        /// List only the lanes of this queue
        #[arg(long, value_name = "NAME")]
        queue: Option<String>,
        /// List only the lanes of this bridge
        #[arg(long, value_name = "NAME")]
        bridge: Option<String>,
        #[command(flatten)]
        list: Paging,
    },
    /// Show the state and statistics of a lane
    #[command(arg = scope::node_flag())]
    Show {
        /// Id of the lane, or the name of a queue that has exactly one
        id: String,
        #[command(flatten)]
        online: Online,
    },
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    match verb {
        Verb::List {
            queue,
            bridge,
            list,
        } => list.print::<LanePage>(
            "/api/v1/lanes",
            &[("queue", queue.as_deref()), ("bridge", bridge.as_deref())],
            &progress_headings(&["LANE", "QUEUE", "DIRECTION", "PEER"]),
            |lane| {
                with_progress(
                    cells![lane.id, lane.queue, lane.direction, lane.peer],
                    &lane.progress,
                )
            },
        ),
        Verb::Show { id, online } => get(
            online,
            &format!("/api/v1/lanes/{}", encode(id)),
            |lane: Answer<Lane>| print_fields("LANE", field!(Lane.id), &lane.json),
        ),
    }
}
