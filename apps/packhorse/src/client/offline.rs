//! Answers requests about users without a broker, from a data directory or a database.

use crate::End;
use crate::exit::CONFIGURATION;
use crate::output::{self, fail};
use packhorse_access::Policy;
use packhorse_auth::{Accounts, UserStore};
use packhorse_runtime::{UsersDatabase, UsersFile};
use packhorse_sql::{Database, ErrorKind};
use std::path::Path;
use ureq::http::Method;

const UNUSED_ADVICE: &str = "its users apply only to a broker that is later started on it. To change an existing broker, check";

pub(crate) fn users_database(url: &str) -> Result<UsersDatabase, End> {
    let users = UsersDatabase::connect(url).map_err(|error| match error.kind {
        ErrorKind::Data => fail(error.exit_code(), &error.text),
        _ => End::Refused(error.text),
    })?;
    if matches!(users.is_used(), Ok(false)) {
        errln!("packhorse: warning: no broker has used this database; {UNUSED_ADVICE} --store");
    }
    Ok(users)
}

/// Points out a mistyped path or a wrong working directory, which would leave the intended broker
/// unchanged.
pub(crate) fn warn_if_unused(users: &UsersFile, is_new: bool) {
    if let Ok(dir) = users.dir().canonicalize()
        && !users.is_used()
    {
        let subject = if is_new {
            "created the new directory"
        } else {
            "this is the directory"
        };
        let dir = dir.to_string_lossy();
        errln!(
            "packhorse: warning: {subject} {}, which no broker has used; {UNUSED_ADVICE} --data",
            output::escape(&dir)
        );
    }
}

pub(crate) fn users_file(dir: &Path, path: &str) -> Result<UsersFile, End> {
    if Database::resembles_url(&dir.to_string_lossy()) {
        errln!(
            "packhorse: --data must be a directory, not a URL; give a PostgreSQL URL with --store"
        );
        return Err(End::Code(CONFIGURATION));
    }

    if packhorse_disk::is_member_directory(UsersFile::new(dir).dir()) {
        return Err(End::Refused(format!(
            "--data {}: this is the directory of a member of a replica set, and the set keeps its users; \
             run the command without --data against a running member",
            dir.display()
        )));
    }

    // Only adding a user may create the directory. For anything else, a missing one is a mistyped
    // path.
    if !path.ends_with("?exists=false") && !UsersFile::new(dir).dir().is_dir() {
        return Err(End::Refused(format!(
            "--data {}: there is no such directory",
            dir.display()
        )));
    }
    Ok(UsersFile::new(dir))
}

/// Runs the management API's own handler in this process. Returns the status and the body.
pub(crate) fn offline_request(
    users: impl UserStore + 'static,
    method: &Method,
    path: &str,
    body: &str,
) -> Result<(u16, Vec<u8>), End> {
    let accounts =
        Accounts::open(users, Policy::default(), drop).map_err(|error| End::Refused(error.text))?;
    packhorse_http::offline_request(accounts, method.as_str(), path, body)
        .map_err(|error| End::Refused(error.to_string()))
}
