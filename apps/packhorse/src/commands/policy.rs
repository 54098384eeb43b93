//! `packhorse policy`.

use super::address::summary;
use super::impact::{DryRun, Headline};
use crate::client::http::{Answer, Method, body, get};
use crate::client::options::Online;
use crate::client::paging::Paging;
use crate::client::url::{encode, query};
use crate::output::escape;
use crate::output::format::text;
use crate::output::table::Table;
use crate::{CommandResult, End};
use clap::{ArgGroup, Args, Subcommand};
use packhorse_api::policies::{Definition, Policy, PolicyArguments, PolicyPage};

const PATH: &str = "/api/v1/policies";

#[derive(Subcommand)]
pub(crate) enum PolicyVerb {
    /// List policies and operator policies
    List {
        /// Only those of this virtual host
        #[arg(long, value_name = "HOST")]
        vhost: Option<String>,
        #[command(flatten)]
        paging: Paging,
    },
    /// Show a policy
    Show(Target),
    /// Create or replace a policy, and wait until it is in force
    #[command(alias = "create", alias = "add")]
    Set(Set),
    /// Delete a policy
    #[command(alias = "remove", alias = "clear")]
    Delete {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        dry_run: DryRun,
    },
}

/// The policy that a command is about.
#[derive(Args)]
pub(crate) struct Target {
    /// Name of the policy
    name: String,
    /// Its virtual host
    #[arg(long, value_name = "HOST", default_value = "/")]
    vhost: String,
    /// An operator policy, which applies beside the ordinary one
    #[arg(long)]
    operator: bool,
    #[command(flatten)]
    online: Online,
}

/// The arguments of `policy set`.
#[derive(Args)]
#[command(group(ArgGroup::new("names").required(true)))]
pub(crate) struct Set {
    #[command(flatten)]
    target: Target,
    /// Address settings such as max_deliveries=5, or RabbitMQ's keys such as dead-letter-exchange=dlx
    #[arg(value_name = "KEY=VALUE", value_parser = parse_assignment)]
    definition: Vec<(String, String)>,
    /// The names that it applies to: * matches one segment, and # any number
    #[arg(long = "match", value_name = "PATTERN", group = "names")]
    wildcards: Option<String>,
    /// The names that it applies to, as a regular expression
    #[arg(long, value_name = "REGEX", group = "names")]
    regex: Option<String>,
    /// all, queues, classic_queues, quorum_queues, topics or exchanges
    #[arg(long, value_name = "KIND", default_value = "all")]
    apply_to: String,
    /// Of the matching policies, only the one with the highest priority applies
    #[arg(
        long,
        value_name = "N",
        default_value_t = 0,
        allow_negative_numbers = true
    )]
    priority: i64,
    #[command(flatten)]
    dry_run: DryRun,
}

fn parse_assignment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) => Ok((key.into(), value.into())),
        None => Err("must be KEY=VALUE, as in max_deliveries=5".into()),
    }
}

impl Target {
    fn path(&self) -> String {
        let operator = self.operator.then_some("true");
        let query = query(&[("vhost", Some(self.vhost.as_str())), ("operator", operator)]);
        format!("{PATH}/{}{query}", encode(&self.name))
    }

    fn change(
        &self,
        dry_run: DryRun,
        method: Method,
        body: &str,
        done: &'static str,
    ) -> CommandResult {
        let headline = |answer: &Answer<Policy>| {
            let policy = &answer.body;
            let impact = policy.impact.as_ref();
            let is_new = answer.status == 201 || impact.is_some_and(|impact| impact.creates_policy);
            Headline {
                subject: format!("{} {}", sort_of(policy), escape(&policy.name)),
                participle: if is_new { "created" } else { done },
            }
        };
        dry_run.change(&self.online, method, &self.path(), body, headline)
    }
}

fn sort_of(policy: &Policy) -> &'static str {
    if policy.operator {
        "operator policy"
    } else {
        "policy"
    }
}

pub(crate) fn run(verb: PolicyVerb) -> CommandResult {
    match verb {
        PolicyVerb::List { vhost, paging } => {
            let headings = [
                "POLICY",
                "VHOST",
                "OPERATOR",
                "MATCH",
                "REGEX",
                "APPLY-TO",
                "PRIORITY",
                "DEFINITION",
            ];
            paging.print::<PolicyPage>(PATH, &[("vhost", vhost.as_deref())], &headings, row)
        }
        PolicyVerb::Show(target) => get(&target.online, &target.path(), show),
        PolicyVerb::Set(arguments) => set(arguments),
        PolicyVerb::Delete { target, dry_run } => {
            target.change(dry_run, Method::DELETE, "", "deleted")
        }
    }
}

fn set(arguments: Set) -> CommandResult {
    let mut definition = Definition::new();
    for (key, value) in arguments.definition {
        if definition.contains_key(&key) {
            return Err(End::Usage(format!("{} is given twice", escape(&key))));
        }
        definition.insert(key, value.into());
    }

    let policy = PolicyArguments {
        wildcards: arguments.wildcards,
        regex: arguments.regex,
        apply_to: Some(arguments.apply_to),
        priority: Some(arguments.priority),
        definition,
    };
    arguments
        .target
        .change(arguments.dry_run, Method::PUT, &body(&policy), "replaced")
}

fn row(policy: &Policy) -> Vec<String> {
    cells![
        policy.name,
        policy.vhost,
        policy.operator,
        policy.wildcards,
        policy.regex,
        policy.apply_to,
        policy.priority.to_string(),
        summary(&policy.definition.clone().into_iter().collect())
    ]
}

fn show(answer: Answer<Policy>) {
    let policy = answer.body;
    let mut table = Table::new(&["KEY", "VALUE"]);
    table.row([sort_of(&policy).into(), policy.name]);
    table.row(["vhost".into(), policy.vhost]);
    if let Some(pattern) = policy.wildcards {
        table.row(["match".into(), pattern]);
    }
    if let Some(regex) = policy.regex {
        table.row(["regex".into(), regex]);
    }
    table.row(["apply_to".into(), policy.apply_to]);
    table.row(["priority".into(), policy.priority.to_string()]);

    for (key, value) in policy.definition {
        table.row([key, text(&value)]);
    }
    table.print();
}
