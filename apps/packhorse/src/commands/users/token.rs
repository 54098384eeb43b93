//! `packhorse token`.

use super::Subject;
use crate::CommandResult;
use crate::client::http::{Answer, Method, body, get};
use crate::client::url::encode;
use crate::output::escape;
use chrono::{DateTime, SecondsFormat};
use clap::Subcommand;
use packhorse_api::users::{NewToken, TokenArguments, TokenList, User};
use packhorse_runtime::parse_millis;

/// The token commands.
#[derive(Subcommand)]
pub(crate) enum Token {
    /// Create a token with the rights of a user, and print it once
    #[command(alias = "add")]
    Create {
        #[command(flatten)]
        subject: Subject,
        /// A name to revoke the token by [default: generated]
        #[arg(value_name = "NAME")]
        label: Option<String>,
        /// Lifetime, such as 12h or 90d [default: unlimited]
        #[arg(long, value_name = "DURATION", value_parser = parse_millis)]
        ttl: Option<u64>,
    },
    /// List the tokens of a user
    List(Subject),
    /// Revoke a token
    #[command(alias = "remove")]
    Revoke {
        #[command(flatten)]
        subject: Subject,
        /// The name as `token list` shows it
        #[arg(value_name = "NAME")]
        label: String,
    },
}

fn expiry(expires_ms: Option<i64>) -> Option<String> {
    let at = DateTime::from_timestamp_millis(expires_ms?)?;
    Some(at.to_rfc3339_opts(SecondsFormat::Secs, true))
}

pub(crate) fn run(verb: &Token) -> CommandResult {
    match verb {
        Token::Create {
            subject,
            label,
            ttl,
        } => {
            let body = body(&TokenArguments {
                name: label.clone(),
                ttl_ms: *ttl,
            });
            subject.request(
                Method::POST,
                &subject.path("users", "/tokens"),
                &body,
                |new: &NewToken| {
                    // Scripts read the token from standard output.
                    outln!("{}", escape(&new.token));
                    let expiry = expiry(new.expires_ms)
                        .map_or("never expires".into(), |at| format!("expires at {at}"));
                    errln!("packhorse: token {} {expiry}", escape(&new.name));
                },
            )
        }

        Token::List(subject) => subject.target.list(&["TOKEN", "EXPIRES"], |online, table| {
            get(
                online,
                &subject.path("users", "/tokens"),
                |list: Answer<TokenList>| {
                    for token in &list.body.tokens {
                        table.row([
                            token.name.clone(),
                            expiry(token.expires_ms).unwrap_or("never".into()),
                        ]);
                    }
                },
            )
        }),

        Token::Revoke { subject, label } => {
            let path = subject.path("users", &format!("/tokens/{}", encode(label)));
            subject.request(Method::DELETE, &path, "", |_: &User| {
                outln!("token revoked")
            })
        }
    }
}
