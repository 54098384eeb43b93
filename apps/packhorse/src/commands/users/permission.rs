//! `packhorse permission`.

use super::{Subject, Target, check_patterns, describe};
use crate::CommandResult;
use crate::client::http::{Answer, Method, body, get};
use crate::client::paging::get_pages;
use crate::client::url::{encode, query};
use clap::Subcommand;
use packhorse_access::Rights;
use packhorse_api::users::{GrantArguments, PermissionPage, User};

/// The permission commands.
#[derive(Subcommand)]
pub(crate) enum Permission {
    /// Grant rights on the queues that match a pattern; the first grant replaces the default permissions
    #[command(alias = "add")]
    Grant {
        #[command(flatten)]
        subject: Subject,
        /// Comma-separated names, addresses or patterns: . separates segments, * matches one segment and # any number
        #[arg(value_parser = check_patterns)]
        pattern: String,
        /// Any of send, receive, browse, create, delete, manage and route, or all
        #[arg(required = true)]
        rights: Vec<Rights>,
    },
    /// Revoke rights, and end the links and transactions that depend on them
    #[command(alias = "remove")]
    Revoke {
        #[command(flatten)]
        subject: Subject,
        /// The pattern as `permission list` shows it
        #[arg(value_parser = check_patterns)]
        pattern: String,
        /// The rights to revoke
        #[arg(default_value = "all")]
        rights: Vec<Rights>,
    },
    /// List the permissions in force
    List {
        /// List only those of this user
        #[arg(value_name = "USER")]
        name: Option<String>,
        #[command(flatten)]
        target: Target,
    },
}

pub(crate) fn run(verb: &Permission) -> CommandResult {
    let names = |rights: &[Rights]| {
        rights
            .iter()
            .copied()
            .flat_map(Rights::names)
            .collect::<Vec<_>>()
    };
    let path = |subject: &Subject, pattern: &str| {
        subject.path("permissions", &format!("/{}", encode(pattern)))
    };
    let show = |user: &User| describe("updated", user);

    match verb {
        Permission::Grant {
            subject,
            pattern,
            rights,
        } => subject.request(
            Method::PUT,
            &path(subject, pattern),
            &body(&GrantArguments {
                rights: names(rights),
            }),
            show,
        ),
        Permission::Revoke {
            subject,
            pattern,
            rights,
        } => {
            let path =
                path(subject, pattern) + &query(&[("rights", Some(&names(rights).join(",")))]);
            subject.request(Method::DELETE, &path, "", show)
        }
        Permission::List { name, target } => {
            target.list(&["USER", "PATTERN", "RIGHTS"], |online, table| {
                let mut add = |page: PermissionPage| {
                    for permission in &page.permissions {
                        table.row(cells![
                            permission.user,
                            permission.pattern,
                            permission.rights.join(",")
                        ]);
                    }
                };
                match name {
                    Some(name) => get(
                        online,
                        &format!("/api/v1/permissions/{}", encode(name)),
                        |page: Answer<_>| add(page.body),
                    ),
                    None => get_pages(online, "/api/v1/permissions", &[], None, None, add),
                }
            })
        }
    }
}
