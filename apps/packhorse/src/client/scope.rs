//! The flags `--node` and `--cluster`, which choose the nodes that a command acts on.

use crate::client::url::encode;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use packhorse_api::nodes::{CLUSTER, NODE};

const NODE_FLAG_ID: &str = "on_node";

const CLUSTER_FLAG_ID: &str = "on_cluster";

/// The nodes that a command is for. A command offers the flags by adding [`node_flag`] or
/// [`flags`].
#[derive(Clone, Default)]
pub(crate) struct Scope {
    node: Option<String>,
    is_cluster: bool,
}

impl FromArgMatches for Scope {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Scope, clap::Error> {
        let node = matches.try_get_one(NODE_FLAG_ID).ok().flatten().cloned();
        Ok(Scope {
            node,
            is_cluster: matches!(matches.try_get_one(CLUSTER_FLAG_ID), Ok(Some(&true))),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Scope::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for Scope {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

impl Scope {
    /// Adds the flags to the query. The id of an operation already names its node.
    pub(crate) fn apply(&self, path: &str) -> String {
        let separator = if path.contains('?') { '&' } else { '?' };
        match &self.node {
            _ if path.starts_with("/api/v1/operations/") => path.into(),
            Some(node) => format!("{path}{separator}{NODE}={}", encode(node)),
            None if self.is_cluster => format!("{path}{separator}{CLUSTER}=true"),
            None => path.into(),
        }
    }

    /// Returns whether `--cluster` was given.
    pub(crate) fn covers_cluster(&self) -> bool {
        self.is_cluster
    }

    /// Returns whether `--node` was given.
    pub(crate) fn names_node(&self) -> bool {
        self.node.is_some()
    }

    /// Returns whether either flag was given.
    pub(crate) fn is_given(&self) -> bool {
        self.node.is_some() || self.is_cluster
    }
}

pub(crate) fn node_flag() -> Arg {
    Arg::new(NODE_FLAG_ID)
        .long("node")
        .value_name("NODE")
        .help("Only on this node of the cluster")
}

pub(crate) fn flags() -> [Arg; 2] {
    let help =
        "Report each node's result; without --node, a command covers the whole cluster anyway";
    [
        node_flag(),
        Arg::new(CLUSTER_FLAG_ID)
            .long("cluster")
            .action(ArgAction::SetTrue)
            .conflicts_with(NODE_FLAG_ID)
            .help(help),
    ]
}
