//! `store`: offline commands for PostgreSQL as the store.

use crate::CommandResult;
use crate::commands::serve::{self, Serve};
use crate::output::fail;
use crate::output::format::count;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use packhorse_migrate::{Location, Progress, Tally};
use packhorse_runtime::UsersFile;
use packhorse_sql::{Database, Error, ErrorKind};
use serde_json::json;
use std::mem::discriminant;
use std::time::{Duration, Instant};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Subcommand)]
pub(crate) enum Verb {
    /// Move a stopped broker from a data directory to PostgreSQL, or back
    ///
    /// The copy is verified, and then the source is sealed so that only the target can be served. If the command is
    /// interrupted, run it again.
    Migrate(Migrate),
    /// Create the database schema, or upgrade it to this version
    Upgrade(Target),
    /// Let nodes start again after the database was restored or lost commits in a failover
    AcceptRewind(Target),
}

#[derive(Args)]
pub(crate) struct Migrate {
    /// Data directory or postgres:// URL that has the broker
    #[arg(long, value_name = "DIR|URL")]
    from: String,
    /// Data directory or postgres:// URL that receives the broker
    #[arg(long, value_name = "DIR|URL")]
    to: String,
    /// Name of the node in the database, as given to `serve --node`
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    node: String,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(crate) struct Target {
    /// URL of the database [store.url]
    #[arg(long, value_name = "URL")]
    store: Option<String>,
    /// The same as --store
    #[arg(value_name = "URL", conflicts_with = "store")]
    url: Option<String>,
    /// Configuration file that sets store.url
    #[arg(long, value_name = "FILE", env = "PACKHORSE_CONFIG")]
    config: Option<std::path::PathBuf>,
    /// Accepted as for `serve`; the command applies to all nodes
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
}

impl Target {
    fn database(&self) -> Result<Database, Error> {
        let store = self.store.clone().or_else(|| self.url.clone());
        let flags = Serve {
            store,
            config: self.config.clone(),
            node: self.node.clone(),
            ..Serve::default()
        };
        serve::effective(&flags)
            .and_then(|settings| packhorse_runtime::database(&settings))
            .map_err(|mistake| ErrorKind::Config.error(mistake.to_string()))?
            .ok_or_else(|| {
                ErrorKind::Config.error("no database is configured; give its URL with --store")
            })
    }
}

pub(crate) fn run(verb: &Verb) -> CommandResult {
    let result = match verb {
        Verb::Migrate(args) => migrate(args),
        Verb::Upgrade(target) => upgrade(target),
        Verb::AcceptRewind(target) => accept_rewind(target),
    };
    result.map_err(|error| fail(error.exit_code(), &error.text))
}

fn upgrade(target: &Target) -> Result<(), Error> {
    match packhorse_sql::upgrade(&target.database()?)? {
        (0, after) => outln!("created the schema at version {after}"),
        (before, after) if before < after => {
            outln!("upgraded the schema from version {before} to {after}")
        }
        (version, _) => outln!("the schema is up to date, at version {version}"),
    }
    Ok(())
}

fn accept_rewind(target: &Target) -> Result<(), Error> {
    if let Some(loss) = packhorse_sql::accept_rewind(&target.database()?)? {
        outln!("{}", crate::output::escape(&loss));
    }
    outln!("accepted: nodes can start, and all stored messages are flagged as redelivered");
    Ok(())
}

fn migrate(args: &Migrate) -> Result<(), Error> {
    let from = location("--from", &args.from, &args.node)?;
    let to = location("--to", &args.to, &args.node)?;
    if from.to_string() == to.to_string() {
        return Err(ErrorKind::Config.error("--from and --to must be different stores"));
    }

    let mut last_step = None;
    let mut last_line = Instant::now();
    let copied = packhorse_migrate::migrate(&from, &to, &mut |progress| {
        let step = Some(discriminant(&progress));
        if step != last_step || last_line.elapsed() >= PROGRESS_INTERVAL {
            last_step = step;
            last_line = Instant::now();
            errln!("{}", describe(progress));
        }
    })?;

    let Tally {
        messages, bytes, ..
    } = copied.unwrap_or_default();
    match copied {
        _ if args.json => outln!(
            "{}",
            json!({ "copied": copied.is_some(), "messages": messages, "bytes": bytes })
        ),
        Some(_) => outln!(
            "migrated {} ({bytes} bytes) to {to}; the source is sealed",
            count(messages)
        ),
        None => outln!("the migration to {to} is complete; the source was already sealed"),
    }
    Ok(())
}

fn describe(progress: Progress) -> String {
    let amount = |tally: Tally| {
        format!(
            "{} of {}, {} MiB",
            tally.messages,
            count(tally.total),
            tally.bytes >> 20
        )
    };
    match progress {
        Progress::Reading => "reading the source".into(),
        Progress::Copying(tally) => format!("copying: {}", amount(tally)),
        Progress::Verifying(tally) => format!("verifying: {}", amount(tally)),
        Progress::Sealing => "sealing the source".into(),
        Progress::Activating => "activating the target".into(),
        Progress::Warning(text) => format!("warning: {text}"),
    }
}

fn location(flag: &str, text: &str, node: &str) -> Result<Location, Error> {
    if Database::is_url(text) {
        return Ok(Location::Postgres(Database::parse(text)?, node.into()));
    }

    let path = text.strip_prefix("file://").unwrap_or(text);
    // A mistyped URL must not become a directory, and may contain a password.
    if path.is_empty()
        || [":/", "password=", "host=", "dbname="]
            .iter()
            .any(|sign| path.contains(sign))
    {
        return Err(ErrorKind::Config.error(format!(
            "{flag} must be a data directory or a URL that begins with postgres://"
        )));
    }
    Ok(Location::Journal(UsersFile::new(path).dir().into()))
}
