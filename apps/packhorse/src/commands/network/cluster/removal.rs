//! `packhorse cluster remove`.

use crate::client::http::{Answer, Method, body, call, request};
use crate::client::options::Online;
use crate::output::escape;
use crate::{CommandResult, End};
use packhorse_api::network::{NodeRemoval, RemoveArguments};
use std::time::{Duration, Instant};

const REMOVE: &str = "/api/v1/cluster/remove";

/// Repeats the request until the node is gone. It is idempotent, and the broker delays each
/// response, so the loop needs no pause.
pub(super) fn run(node: &str, timeout: Duration, online: &Online) -> CommandResult {
    // With --json, only the final response is printed.
    let silent = Online {
        json: false,
        ..online.clone()
    };
    let body = body(&RemoveArguments {
        node: Some(node.into()),
    });

    let started = Instant::now();
    let mut reported = String::new();
    loop {
        let removal: NodeRemoval = match call(&silent, Method::POST, REMOVE, &body) {
            Err(End::Refused(_)) if online.json => break,
            reply => reply?.decode()?.body,
        };
        let Some(obstacle) = removal.obstacle else {
            break;
        };

        if started.elapsed() >= timeout {
            return Err(End::Refused(format!(
                "still removing after {timeout:?}: {}",
                escape(&obstacle)
            )));
        } else if obstacle != reported {
            errln!("packhorse: removing: {}", escape(&obstacle));
            reported = obstacle;
        }
    }

    request(
        online,
        Method::POST,
        REMOVE,
        &body,
        |removal: Answer<NodeRemoval>| {
            outln!(
                "node {} is removed and can be stopped",
                escape(&removal.body.node)
            );
        },
    )
}
