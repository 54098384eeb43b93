//! Reads a new password. It is never an argument, because other processes can see those.

use crate::End;
use clap::Args;
use packhorse_runtime::read_secret;
use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};

/// Where a new password comes from; a prompt by default.
#[derive(Args)]
#[group(multiple = false)]
pub(crate) struct NewPassword {
    /// Read the new password from standard input instead of prompting
    #[arg(long)]
    password_stdin: bool,
    /// Read the new password from a file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Set no password, for a user who logs in with a client certificate or a token
    #[arg(long)]
    no_password: bool,
}

impl NewPassword {
    pub(super) fn read(&self) -> Result<Option<String>, End> {
        let password = match &self.password_file {
            _ if self.no_password => return Ok(None),
            Some(file) if file != Path::new("-") => {
                read_secret(file).map_err(|why| End::Usage(format!("--password-file: {why}")))?
            }
            None if !self.password_stdin => ask_twice()?,
            _ => packhorse_auth::read_password(stdin())
                .map_err(|error| End::Usage(format!("--password-stdin: {error}")))?,
        };

        if !password.is_ascii() {
            errln!(
                "packhorse: note: for a password that is not ASCII, Qpid JMS needs amqp.saslMechanisms=PLAIN"
            );
        }
        Ok(Some(password))
    }
}

fn ask_twice() -> Result<String, End> {
    if !stdin().is_terminal() {
        let advice = "use --password-stdin, --password-file FILE or --no-password";
        return Err(End::Usage(format!(
            "cannot prompt for the new password without a terminal; {advice}"
        )));
    }

    let prompt = |text| {
        rpassword::prompt_password(text)
            .map_err(|error| End::Usage(format!("cannot read the password: {error}")))
    };
    let password = prompt("New password: ")?;
    if prompt("Repeat the password: ")? != password {
        return Err(End::Refused(
            "the passwords differ; nothing was changed".into(),
        ));
    }
    Ok(password)
}
