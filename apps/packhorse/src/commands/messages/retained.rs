//! `queue replay`, `queue restore` and `queue erase`.

use super::arguments::{Queue, not_empty};
use super::period::Period;
use crate::client::http::{body, try_get};
use crate::client::operation;
use crate::client::url::queue_path;
use crate::output::format::utc;
use crate::{CommandResult, End};
use clap::Args;
use packhorse_api::messages::SequenceNumber;
use packhorse_api::queues;
use packhorse_api::retention::{EraseArguments, ReplayArguments};

/// The flags of an operation on retained messages.
#[derive(Args)]
struct Selection {
    #[command(flatten)]
    queue: Queue,
    #[command(flatten)]
    period: Period,
    /// Only messages that match this JMS selector, such as "region = 'eu'"
    #[arg(long, allow_hyphen_values = true)]
    selector: Option<String>,
    /// Count the messages, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Return at once, and follow the work with `packhorse operation`; otherwise Ctrl-C cancels it
    #[arg(long)]
    no_wait: bool,
}

impl Selection {
    /// Returns the number of messages that the operation has handled so far.
    fn run(&self, action: &str, body: &str) -> Result<u64, End> {
        let online = &self.queue.online;
        let [since, until] = self.period.bounds().map(|bound| bound.map(utc));
        if !online.json && (since.is_some() || until.is_some()) {
            let since = since.as_deref().unwrap_or("the start of retention");
            let until = until.as_deref().unwrap_or("now");
            errln!("packhorse: selecting messages that left between {since} and {until}");
        }

        operation::run(online, &self.queue.path(action), body, !self.no_wait)
    }
}

#[derive(Args)]
#[group(skip)]
pub(crate) struct Replay {
    #[command(flatten)]
    selection: Selection,
    /// Send the messages to this queue instead
    #[arg(long, value_name = "QUEUE")]
    to: Option<String>,
}

/// The flags of a replay that a restore does not have.
#[derive(Args)]
pub(crate) struct Choice {
    /// Only these messages, as `queue browse --retained` names them; repeated or comma-separated
    #[arg(long, value_name = "SEQUENCE", value_delimiter = ',', value_parser = not_empty)]
    sequence: Vec<String>,
    /// Only messages whose body contains this text, in any case
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Also send the messages whose copies from an earlier replay are still in the target
    #[arg(long)]
    again: bool,
    /// Take the messages of the deleted queue of this name, and not of its successor
    #[arg(long, requires = "to")]
    deleted: bool,
}

impl Replay {
    pub(super) fn run(&self, choice: Choice) -> CommandResult {
        let mut arguments = self.arguments();
        arguments.search = choice.search;
        arguments.again = Some(choice.again);
        if !choice.sequence.is_empty() {
            let sequences = choice.sequence.into_iter().map(SequenceNumber::Text);
            arguments.sequences = Some(sequences.collect());
        }

        if choice.deleted {
            arguments.deleted = Some(true);
        } else {
            self.warn_of_gap();
        }
        self.selection.run("replay", &body(&arguments))?;
        Ok(())
    }

    pub(super) fn restore(&self, removal: Option<String>) -> CommandResult {
        let selection = &self.selection;
        let arguments = ReplayArguments {
            removal,
            ..self.arguments()
        };
        let messages = selection.run("restore", &body(&arguments))?;

        // Without these flags, an empty queue that returns is a result too.
        let is_for_messages =
            selection.period.is_given() || selection.selector.is_some() || self.to.is_some();
        let has_ended = !selection.dry_run && !selection.no_wait;
        if messages == 0 && is_for_messages && has_ended {
            return Err(End::Refused(
                "no message was restored; `packhorse queue restorable` lists the removals, and \
                 --removal chooses one"
                    .into(),
            ));
        }
        Ok(())
    }

    fn arguments(&self) -> ReplayArguments {
        let Selection {
            period,
            selector,
            dry_run,
            ..
        } = &self.selection;
        ReplayArguments {
            since: period.since.clone(),
            until: period.until.clone(),
            outcome: period.outcome.clone(),
            selector: selector.clone(),
            dry_run: Some(*dry_run),
            to: self.to.clone(),
            ..ReplayArguments::default()
        }
    }

    /// Says so if the period begins earlier than the queue's retention.
    fn warn_of_gap(&self) {
        let Queue { name, online } = &self.selection.queue;
        if let [Some(since_ms), _] = self.selection.period.bounds()
            && let Some(queue) = try_get::<queues::Queue>(online, &queue_path(name))
            && let Some(retained_ms) = queue.retained_since_ms
            && since_ms < retained_ms
        {
            errln!(
                "packhorse: warning: retention reaches back only to {}",
                utc(retained_ms)
            );
        }
    }
}

#[derive(Args)]
pub(crate) struct Erase {
    #[command(flatten)]
    selection: Selection,
    /// Only messages whose body contains this text, in any case
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Erase every retained message
    #[arg(long, required_unless_present_any = ["Period", "selector", "search"])]
    all: bool,
}

impl Erase {
    pub(super) fn run(self) -> CommandResult {
        let Selection {
            period,
            selector,
            dry_run,
            ..
        } = &self.selection;
        let arguments = EraseArguments {
            since: period.since.clone(),
            until: period.until.clone(),
            outcome: period.outcome.clone(),
            selector: selector.clone(),
            dry_run: Some(*dry_run),
            search: self.search,
            all: Some(self.all),
        };
        self.selection.run("retained/erase", &body(&arguments))?;
        Ok(())
    }
}
