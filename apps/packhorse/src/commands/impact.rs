//! The flag `--dry-run` of a change of settings, and the summary of what that change does.

use crate::client::http::{Answer, Method, call, request};
use crate::client::options::Online;
use crate::commands::suggestion::url_flag;
use crate::output::escape;
use crate::output::format::quoted;
use crate::{CommandResult, End};
use clap::Args;
use packhorse_api::Response;
use packhorse_api::impact::{DRY_RUN, Impact};
use packhorse_api::policies::Policy;
use packhorse_api::queues::Queue;

/// A response that says what a change does.
pub(crate) trait Changed: Response {
    fn impact(&self) -> Option<&Impact>;

    fn warnings(&self) -> &[String];
}

impl Changed for Policy {
    fn impact(&self) -> Option<&Impact> {
        self.impact.as_ref()
    }

    fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

impl Changed for Queue {
    fn impact(&self) -> Option<&Impact> {
        self.impact.as_ref()
    }

    fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

/// What a change does to what, as in `policy cap` and `created`.
pub(crate) struct Headline {
    pub(crate) subject: String,
    pub(crate) participle: &'static str,
}

#[derive(Args, Clone, Copy)]
pub(crate) struct DryRun {
    /// Only show which queues and settings would change, and how many messages would go
    #[arg(long)]
    dry_run: bool,
}

impl DryRun {
    /// Makes a change or its dry run, and prints what it does.
    pub(crate) fn change<T: Changed>(
        self,
        online: &Online,
        method: Method,
        path: &str,
        body: &str,
        headline: impl FnOnce(&Answer<T>) -> Headline,
    ) -> CommandResult {
        if !self.dry_run {
            return request(online, method, path, body, |answer: Answer<T>| {
                let Headline {
                    subject,
                    participle,
                } = headline(&answer);
                outln!("{subject} {participle}");
                print_impact(online, answer.body.impact());
                print_warnings(answer.body.warnings());
            });
        }

        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}{DRY_RUN}=true");
        let answer = call(online, method, &path, body)?.decode::<T>()?;
        let impact = answer.body.impact();

        if online.json {
            outln!("{}", answer.json);
        } else {
            let Headline {
                subject,
                participle,
            } = headline(&answer);
            outln!("{subject} would be {participle}; nothing was changed");
            for line in impact
                .map(|impact| lines(online, impact))
                .unwrap_or_default()
            {
                outln!("{line}");
            }
            print_warnings(answer.body.warnings());
        }

        match impact.and_then(|impact| impact.missing_nodes.first()) {
            Some(why) => Err(End::Refused(format!("the preview is incomplete: {why}"))),
            None => Ok(()),
        }
    }
}

/// Prints the summary of a real change. It goes to standard error, because scripts read the result.
pub(crate) fn print_impact(online: &Online, impact: Option<&Impact>) {
    for line in impact
        .map(|impact| lines(online, impact))
        .unwrap_or_default()
    {
        errln!("{line}");
    }
}

pub(crate) fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        errln!("packhorse: warning: {}", escape(warning));
    }
}

/// Returns the summary, and the commands that erase what outlasts a shortened retention.
fn lines(online: &Online, impact: &Impact) -> Vec<String> {
    let mut lines = impact.summary.clone();
    if impact.still_retaining().next().is_some() {
        lines.push("to erase the retained messages now, run:".into());
    }

    let flags = format!("--all{}", url_flag(online).unwrap_or_default());
    for queue in impact.still_retaining() {
        let name = quoted(queue);
        lines.push(if queue.starts_with('-') {
            format!("packhorse queue erase {flags} -- {name}")
        } else {
            format!("packhorse queue erase {name} {flags}")
        });
    }

    lines.iter().map(|line| escape(line).into_owned()).collect()
}
