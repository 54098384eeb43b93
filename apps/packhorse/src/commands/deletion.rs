//! The request that deletes a queue, a topic or a subscription.

use crate::CommandResult;
use crate::client::http::{Answer, Method, change, exists};
use crate::client::options::Online;
use crate::output::escape;
use crate::output::format::count;
use packhorse_api::nodes::{NODE, parts};
use packhorse_api::queues::Removed;

/// Sends the request to `path`, which includes the query, and prints the result.
pub(crate) fn run(online: &Online, noun: &str, path: &str) -> CommandResult {
    let mut is_for_one_node = false;
    let show = |answer: Answer<Removed>| {
        let name = escape(&answer.body.name);
        outln!("{noun} {name} deleted with {}", count(answer.body.messages));
        is_for_one_node = answer.json[NODE].is_string() && parts(&answer.json).is_empty();
    };
    change(online, Method::DELETE, path, "", show)?;

    let subject = path.split('?').next().unwrap_or_default();
    if is_for_one_node && exists(online, subject) {
        errln!(
            "packhorse: the {noun} still exists, because other nodes may use it; that node was \
             only purged, which leaves the messages that consumers or transactions hold"
        );
    }
    Ok(())
}
