//! `packhorse forward`.

use crate::CommandResult;
use crate::client::http::{Answer, Method, body, probe, request};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::url::encode;
use crate::output::escape;
use clap::{Args, Subcommand};
use packhorse_api::queues::Queue;
use packhorse_api::routing::{Forward, ForwardArguments, ForwardPage};

const PATH: &str = "/api/v1/forwards";

#[derive(Subcommand)]
pub(crate) enum ForwardVerb {
    /// List forwarding rules
    List(Paging),
    /// Create or replace a rule that copies messages to other addresses as they are sent
    #[command(alias = "add")]
    Create {
        #[command(flatten)]
        rule: Rule,
        /// Source: a queue or topic://NAME, which may have wildcards
        #[arg(long, value_name = "ADDRESS")]
        from: String,
        /// Destinations, repeated or separated by commas
        #[arg(long, value_name = "ADDRESS", required = true, value_delimiter = ',')]
        to: Vec<String>,
        /// Forward only messages that match this JMS selector
        #[arg(long)]
        selector: Option<String>,
        /// Do not keep forwarded messages at the source
        #[arg(long)]
        redirect: bool,
    },
    /// Delete a forwarding rule
    #[command(alias = "remove")]
    Delete(Rule),
}

#[derive(Args)]
pub(crate) struct Rule {
    /// Name of the rule
    name: String,
    #[command(flatten)]
    online: Online,
}

/// Returns the address, if a rule with this name and these targets puts a queue on one.
fn anycast_address<'a>(name: &str, to: &'a [String]) -> Option<&'a str> {
    let [target] = to else { return None };
    target.trim().strip_suffix(name)?.strip_suffix("::")
}

/// Returns whether a rule has put the queue on an address.
fn has_anycast_rule(online: &Online, queue: &str) -> bool {
    let mut path = PATH.to_owned();
    while let Some(page) = probe::<ForwardPage>(online, &path) {
        if let Some(rule) = page.forwards.iter().find(|rule| rule.name == queue) {
            return anycast_address(queue, &rule.to).is_some();
        }

        let Some(next) = page.next else { break };
        path = format!("{PATH}?after={}", encode(&next));
    }
    false
}

impl Rule {
    /// Warns if this is an anycast rule, and the queue with its address's name has messages that
    /// new consumers no longer reach.
    fn warn_of_hidden_backlog(&self, to: &[String]) {
        let Some(address) = anycast_address(&self.name, to) else {
            return;
        };

        let path = format!("/api/v1/queues/{}", encode(address));
        let depth = probe::<Queue>(&self.online, &path).map_or(0, |queue| queue.counts.depth);
        if depth > 0 && !has_anycast_rule(&self.online, address) {
            let address = escape(address);
            errln!(
                "packhorse: warning: new consumers no longer reach queue {address}, whose depth is \
                 {depth}; move its messages with `packhorse queue move`, or run \
                 `packhorse forward create {address} --from {address} --to {address}::{address}`"
            );
        }
    }

    fn change(&self, method: Method, body: &str, done: &str) -> CommandResult {
        request(
            &self.online,
            method,
            &format!("{PATH}/{}", encode(&self.name)),
            body,
            |rule: Answer<Forward>| {
                outln!(
                    "forwarding rule {} {}",
                    escape(&rule.body.name),
                    if rule.status == 201 { "created" } else { done }
                );
            },
        )
    }
}

pub(crate) fn run(verb: ForwardVerb) -> CommandResult {
    match verb {
        ForwardVerb::List(list) => list.print::<ForwardPage>(
            PATH,
            &[],
            &["RULE", "FROM", "TO", "REDIRECT", "SELECTOR"],
            |rule| {
                cells![
                    rule.name,
                    rule.from,
                    rule.to.join(","),
                    rule.redirect,
                    rule.selector
                ]
            },
        ),

        ForwardVerb::Create {
            rule,
            from,
            to,
            selector,
            redirect,
        } => {
            let arguments = ForwardArguments {
                from,
                to,
                selector,
                redirect: Some(redirect),
            };
            rule.change(Method::PUT, &body(&arguments), "replaced")?;
            rule.warn_of_hidden_backlog(&arguments.to);
            Ok(())
        }

        ForwardVerb::Delete(rule) => rule.change(Method::DELETE, "", "deleted"),
    }
}
