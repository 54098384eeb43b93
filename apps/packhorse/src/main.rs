//! The `packhorse` binary: the broker (`serve`) and the command line. It has no broker logic.
//!
//! Each layer uses only those below it:
//!
//! - `cli` lists the top-level commands, and dispatches to them. Start reading there.
//! - `commands` has a module for each command, with its arguments.
//! - `client` reaches a broker through the management API or AMQP.
//! - `output` and `input` print results and read files.
//! - `exit` has [`End`], the ways in which a command can fail.

#[macro_use]
mod output;

mod cli;
mod client;
mod commands;
mod exit;
mod input;
#[cfg(feature = "planted")]
mod planted;

use clap::{ArgMatches, CommandFactory, FromArgMatches};
use cli::{Cli, caution, target};
use client::endpoint;
use exit::{CONFIGURATION, CommandResult, End};
use std::process::ExitCode;

/// Unlike the C library's allocator, mimalloc does not grow steadily under allocation churn.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let end = match parse() {
        Ok((Cli { mut verb }, matches)) => {
            target::resolve(&mut verb, &matches).and_then(|()| cli::run(verb))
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
            ExitCode::from(CONFIGURATION)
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

fn exit_with(code: u8, why: &str) -> ExitCode {
    errln!("packhorse: {}", output::escape(&endpoint::redact(why)));
    ExitCode::from(code)
}
