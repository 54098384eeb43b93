//! `packhorse forward`.

use crate::CommandResult;
use crate::client::http::{Answer, Method, body, request};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::url::encode;
use crate::output::escape;
use clap::{Args, Subcommand};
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

impl Rule {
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
        } => rule.change(
            Method::PUT,
            &body(&ForwardArguments {
                from,
                to,
                selector,
                redirect: Some(redirect),
            }),
            "replaced",
        ),

        ForwardVerb::Delete(rule) => rule.change(Method::DELETE, "", "deleted"),
    }
}
