//! The request that deletes a queue, a topic or a subscription.

use crate::CommandResult;
use crate::client::http::{Answer, Method, change};
use crate::client::options::Online;
use crate::output::escape;
use crate::output::format::count;
use packhorse_api::queues::Removed;

/// Sends the request to `path`, which includes the query, and prints the result.
pub(crate) fn run(online: &Online, noun: &str, path: &str) -> CommandResult {
    let show = |answer: Answer<Removed>| {
        let name = escape(&answer.body.name);
        let messages = count(answer.body.messages);
        if !answer.body.kept {
            return outln!("{noun} {name} deleted with {messages}");
        }

        errln!(
            "packhorse: the {noun} still exists, because other nodes may use it; a purge leaves \
             the messages that consumers or transactions hold"
        );
        outln!("{noun} {name} not deleted; {messages} purged");
    };
    change(online, Method::DELETE, path, "", show)
}
