//! `packhorse vhost`.

use crate::CommandResult;
use crate::client::http::{Answer, Method, body, request};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::url::encode;
use crate::output::escape;
use clap::Subcommand;
use packhorse_api::routing::{Vhost, VhostArguments, VhostPage};
use packhorse_api::users::split_tags;

const PATH: &str = "/api/v1/vhosts";

#[derive(Subcommand)]
pub(crate) enum VhostVerb {
    /// List virtual hosts
    List(Paging),
    /// Create a virtual host, or replace its settings
    #[command(aliases = ["add", "set"])]
    Create {
        /// Name of the virtual host
        name: String,
        /// Maximum connections on each node, of all protocols
        #[arg(long, value_name = "N")]
        max_connections: Option<u32>,
        /// Maximum queues
        #[arg(long, value_name = "N")]
        max_queues: Option<u32>,
        /// Type of a durable queue that is declared without one: classic or quorum
        #[arg(long, value_name = "TYPE")]
        default_queue_type: Option<String>,
        /// Free text for operators
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// Comma-separated labels
        #[arg(long, value_name = "TAGS")]
        tags: Option<String>,
        #[command(flatten)]
        online: Online,
    },
    /// Delete a virtual host with its exchanges and permissions, and close its connections
    Delete {
        /// Name of the virtual host
        name: String,
        /// Delete its queues too, with their messages
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        online: Online,
    },
}

pub(crate) fn run(verb: VhostVerb) -> CommandResult {
    match verb {
        VhostVerb::List(list) => list.print::<VhostPage>(
            PATH,
            &[],
            &[
                "VHOST",
                "PREFIX",
                "MAX CONNECTIONS",
                "MAX QUEUES",
                "DEFAULT QUEUE TYPE",
                "TAGS",
                "DESCRIPTION",
            ],
            |vhost| {
                cells![
                    vhost.name,
                    vhost.prefix,
                    vhost.max_connections,
                    vhost.max_queues,
                    vhost.default_queue_type,
                    vhost.tags.join(","),
                    vhost.description
                ]
            },
        ),

        VhostVerb::Create {
            name,
            max_connections,
            max_queues,
            default_queue_type,
            description,
            tags,
            online,
        } => {
            let limits = body(&VhostArguments {
                max_connections,
                max_queues,
                default_queue_type,
                description: description.unwrap_or_default(),
                tags: split_tags(&tags.unwrap_or_default()),
            });

            request(
                &online,
                Method::PUT,
                &format!("{PATH}/{}", encode(&name)),
                &limits,
                |vhost: Answer<Vhost>| {
                    outln!(
                        "virtual host {} {}",
                        escape(&name),
                        if vhost.status == 201 {
                            "created"
                        } else {
                            "updated"
                        }
                    );
                    outln!(
                        "commands and permissions name its queues and exchanges as {}NAME",
                        escape(&vhost.body.prefix)
                    );
                },
            )
        }

        VhostVerb::Delete {
            name,
            force,
            online,
        } => request(
            &online,
            Method::DELETE,
            &format!("{PATH}/{}?force={force}", encode(&name)),
            "",
            |_: Answer<Vhost>| {
                outln!("virtual host {} deleted", escape(&name));
            },
        ),
    }
}
