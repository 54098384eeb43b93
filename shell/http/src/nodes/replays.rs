//! Replays of messages that are chosen by their sequence or their text.
//!
//! Any other replay is one job at the home of its target, which fetches the messages of all nodes. A sequence is valid only on
//! its node, and only that node can search its messages, so here each node runs a job of its own.

use super::answers::NodeAnswer;
use super::calls::Call;
use super::gathering::{self, Location};
use super::{ClusterRequest, changes, segment};
use crate::arguments::Arguments;
use crate::problem::Problem;
use crate::request::invalid_parameter;
use futures_util::future::join_all;
use packhorse_api::messages::SequenceNumber;
use packhorse_api::nodes::split_id;
use packhorse_api::retention::ReplayArguments;
use packhorse_api::to_json;
use packhorse_model::SortedMap;

/// Returns `None` for a replay that one node can run as it is.
pub(super) async fn run(
    request: &ClusterRequest,
    call: &Call,
) -> Result<Option<NodeAnswer>, Problem> {
    let nodes = &request.nodes;
    let mut arguments = ReplayArguments::parse(Ok(call.body.clone().into()))?;

    let mut calls = Vec::new();
    if let Some(sequences) = arguments.sequences.take() {
        for (node, sequences) in group_by_node(request, sequences)? {
            arguments.sequences = Some(sequences);
            let part = Call {
                body: to_json(&arguments).to_string(),
                ..call.clone()
            };
            calls.push(nodes.ask(&node, &part));
        }
    } else if arguments.search.is_some() && !request.scope.is_for_one {
        for node in [&nodes.app.node.name].into_iter().chain(&nodes.others) {
            calls.push(nodes.ask(node, call));
        }
    } else if let Some(home) = remote_home(request, &arguments).await? {
        calls.push(nodes.ask(&home, call));
    }

    let mut answers = join_all(calls).await;
    if answers.len() > 1 {
        return Ok(Some(changes::combine(answers, call)));
    }
    Ok(answers.pop().map(NodeAnswer::labeled))
}

/// Returns the other node that is the home of the replay's target. Only a job on that node sees whether
/// the copies of an earlier replay still wait.
async fn remote_home(
    request: &ClusterRequest,
    arguments: &ReplayArguments,
) -> Result<Option<String>, Problem> {
    if request.scope.is_for_one {
        return Ok(None);
    }

    let (_, source) = segment(&request.route, &request.uri, "{name}").unwrap_or_default();
    let target = arguments.to.as_ref().unwrap_or(&source);
    Ok(match gathering::locate(&request.nodes, target).await? {
        Location::Home(gathering) if gathering.home != request.here() => {
            Some(gathering.home.clone())
        }
        Location::Home(_) | Location::Spread | Location::Homeless => None,
    })
}

/// Removes the node from each `SEQUENCE@NODE`. A plain sequence is one of the node that was asked.
pub(super) fn group_by_node(
    request: &ClusterRequest,
    sequences: Vec<SequenceNumber>,
) -> Result<SortedMap<String, Vec<SequenceNumber>>, Problem> {
    let nodes = &request.nodes;
    let asked = request.scope.remote.as_ref();
    let asked = asked.unwrap_or(&nodes.app.node.name);

    let mut by_node = SortedMap::<String, Vec<SequenceNumber>>::new();
    for sequence in sequences {
        let text = sequence.into_text();
        let (plain, node) = split_id(&text).unwrap_or((&text, asked));
        if !nodes.contains(node) {
            let rule = format!("on {}", nodes.choices());
            return Err(invalid_parameter("sequence", &text, &rule));
        }

        let of_node = by_node.entry(node.into()).or_default();
        of_node.push(SequenceNumber::Text(plain.into()));
    }
    Ok(by_node)
}
