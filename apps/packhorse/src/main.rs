//! The one binary: the broker (`serve`) and the command line. Wiring and screens, no broker logic.

#[macro_use]
mod output;

mod cli;
mod client;
mod commands;
mod input;
#[cfg(feature = "planted")]
mod planted;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use cli::{Cli, Queue, Tx, Verb, caution, target};
use client::endpoint;
use commands::{
    address, backup, bench, checker, clients, definitions, exchange, forward, generate, import,
    journal, messages, network, operation, queue, receive, reference, request, send, serve, store,
    topics, tx, users, vhost,
};
use packhorse_api::clients::{ConnectionPage, LinkPage, SessionPage};
use std::process::ExitCode;

/// Unlike the C library's allocator, mimalloc does not grow steadily under allocation churn.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The version that commands print.
#[cfg(not(feature = "planted"))]
const VERSION: &str = env!("CARGO_PKG_VERSION");
#[cfg(feature = "planted")]
const VERSION: &str = concat!(
    env!("CARGO_PKG_VERSION"),
    " WITH PLANTED FAULTS, FOR TESTS ONLY"
);

/// The result of a command.
type CommandResult = Result<(), End>;

/// Why a command ended early; the exit codes are listed in `docs/reference/configuration.md`.
#[derive(Debug)]
enum End {
    /// 0: the reader of the output has closed its pipe.
    PipeClosed,
    /// 1: the broker refused the request, or a check failed.
    Refused(String),
    /// 2: the command line is invalid.
    Usage(String),
    /// 3: the broker is unreachable.
    Unreachable(String),
    /// 64: a setting is wrong.
    Misconfigured(packhorse_runtime::Mistake),
    /// This exit code. Any error has already been printed.
    Code(u8),
}

fn main() -> ExitCode {
    let end = match parse() {
        Ok((Cli { mut verb }, matches)) => {
            target::resolve(&mut verb, &matches).and_then(|()| run(verb))
        }
        Err(error) => print_usage(&error),
    };

    if let Some(error) = output::failure() {
        errln!("packhorse: cannot write to standard output: {error}");
    }
    match end {
        Ok(()) | Err(End::PipeClosed) if output::failure().is_some() => ExitCode::FAILURE,
        Ok(()) | Err(End::PipeClosed) => ExitCode::SUCCESS,
        Err(End::Refused(why)) => exit_with(1, &why),
        Err(End::Usage(why)) => exit_with(2, &why),
        Err(End::Unreachable(why)) => exit_with(3, &why),
        Err(End::Misconfigured(mistake)) => {
            errln!("packhorse: {mistake}");
            ExitCode::from(serve::CONFIGURATION)
        }
        Err(End::Code(code)) => ExitCode::from(code),
    }
}

fn parse() -> Result<(Cli, ArgMatches), clap::Error> {
    let mut command = Cli::command();
    let matches = command.try_get_matches_from_mut(std::env::args_os())?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    caution::warn(&command, &matches);
    Ok((cli, matches))
}

/// Prints the help, the version or an error in the arguments.
fn print_usage(error: &clap::Error) -> CommandResult {
    // A key that is given in place of its file looks like an unknown flag, which the error would
    // quote.
    if error.to_string().contains("-----BEGIN") {
        return Err(End::Usage(
            "an argument contains PEM data; give the path of a file".into(),
        ));
    }
    if error.use_stderr() {
        errln!(
            "{}",
            output::escape_lines(&endpoint::redact(error.to_string().trim_end()))
        );
        return Err(End::Code(2));
    }
    output::record(error.print());
    Ok(())
}

/// Prints an error, and returns the end of the command with `code`.
fn fail(code: u8, text: &str) -> End {
    errln!("packhorse: {}", output::escape(text));
    End::Code(code)
}

fn exit_with(code: u8, why: &str) -> ExitCode {
    errln!("packhorse: {}", output::escape(&endpoint::redact(why)));
    ExitCode::from(code)
}

fn run(verb: Verb) -> CommandResult {
    match verb {
        Verb::Serve(args) => serve::serve(&args),
        Verb::Config(serve::Config::Show { serve, json }) => serve::config_show(&serve, json),
        Verb::Config(serve::Config::Check { file }) => serve::config_check(&file),
        Verb::Config(serve::Config::Reload(online)) => serve::config_reload(&online),
        Verb::Status(online) => queue::status(&online),
        Verb::Queue(Queue::List(args)) => queue::list::run(&args),
        Verb::Queue(Queue::Show { name, online }) => queue::queue_show(&name, &online),
        Verb::Queue(Queue::Create {
            name,
            settings,
            online,
        }) => address::queue_create(&name, &settings, &online),
        Verb::Queue(Queue::Update(update)) => address::queue_update(&update),
        Verb::Address(verb) => address::run(&verb),
        Verb::Queue(Queue::Delete {
            name,
            force,
            reason,
            who,
            online,
        }) => queue::queue_delete(
            &name,
            &queue::audit_query(force, reason.as_deref(), who),
            &online,
        ),
        Verb::Queue(Queue::Purge {
            name,
            force,
            reason,
            who,
            online,
        }) => queue::queue_purge(
            &name,
            &queue::audit_query(force, reason.as_deref(), who),
            &online,
        ),
        Verb::Queue(Queue::Messages(verb)) => messages::run_queue(verb),
        Verb::Message(verb) => messages::run(verb),
        Verb::Definitions(verb) => definitions::run(&verb),
        Verb::Import(import) => import::run(&import),
        Verb::Operation(verb) => operation::run(&verb),
        Verb::Connection(verb) => clients::run::<ConnectionPage, _>(&verb, |_| None),
        Verb::Session(verb) => clients::run::<SessionPage, _>(&verb, |_| None),
        Verb::Link(verb) => clients::run::<LinkPage, _>(&verb, |filters| filters.queue.as_deref()),
        Verb::Tx(Tx::Unknown(words)) => unknown("tx", &words),
        Verb::Tx(verb) => tx::run(&verb),
        Verb::Exchange(verb) => exchange::run(verb),
        Verb::Vhost(verb) => vhost::run(verb),
        Verb::Forward(verb) => forward::run(verb),
        Verb::Topic(verb) => topics::topic(&verb),
        Verb::Subscription(verb) => topics::subscription(&verb),
        Verb::Bridge(verb) => network::bridge::run(&verb),
        Verb::Store(verb) => store::run(&verb),
        Verb::Journal(verb) => journal::run(&verb),
        Verb::Backup(args) => backup::run(&args),
        Verb::Lane(verb) => network::lane::run(&verb),
        Verb::Cluster(verb) => network::cluster::run(&verb),
        Verb::User(verb) => users::run(&verb),
        Verb::Permission(verb) => users::permission::run(&verb),
        Verb::Token(verb) => users::token::run(&verb),
        Verb::Send(args) => send::run(&args),
        Verb::Receive(args) => receive::run(&args),
        Verb::Request(args) => request::run(&args),
        Verb::Bench(args) => bench::run(&args),
        Verb::Checker { files, json } => checker::run(&files, json),
        Verb::Completions { shell } => generate::completions(shell),
        Verb::Reference { page } => reference::print(page),
        Verb::Manpages { dir } => generate::man_pages(&dir),
        Verb::Config(serve::Config::Template) => generate::config_template(),
        Verb::Version { json } => version(json),
        Verb::Queue(Queue::Unknown(words)) => unknown("queue", &words),
        Verb::Unknown(words) => unknown("", &words),
    }
}

fn version(json: bool) -> CommandResult {
    #[cfg(not(feature = "planted"))]
    let document = serde_json::json!({ "version": VERSION });
    #[cfg(feature = "planted")]
    let document = serde_json::json!({ "version": VERSION, "planted": planted::names() });
    if json {
        outln!("{document}")
    } else {
        outln!("packhorse {VERSION}")
    }
    Ok(())
}

fn unknown(group: &str, words: &[String]) -> CommandResult {
    let verb = words.first().map_or("", String::as_str);
    let full = format!("{group} {verb}").trim().to_string();
    let help = format!("packhorse {group} --help").replace("  ", " ");
    Err(End::Usage(format!(
        "there is no verb `{full}`; see `{help}`"
    )))
}
