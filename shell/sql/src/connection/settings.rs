//! The settings that all statements rely on, whatever the defaults of the server, the database and
//! the role are.
//!
//! A direct session sets them once. A pooler would pass that on to its other clients, so behind
//! one, each transaction sets them for itself.

/// The timeout for statements is first, because it applies to setting the others.
const SETTINGS: [&str; 14] = [
    "statement_timeout = 0",
    "lock_timeout = 0",
    "idle_in_transaction_session_timeout = 0",
    "search_path = pg_catalog, pg_temp",
    "synchronous_commit = on",
    // A warning is the only sign that a commit has not waited for its replica.
    "client_min_messages = warning",
    "bytea_output = hex",
    "standard_conforming_strings = on",
    "array_nulls = on",
    "exit_on_error = off",
    "plpgsql.extra_errors = 'none'",
    "enable_indexscan = on",
    "enable_tidscan = on",
    "enable_nestloop = on",
];

#[derive(Clone, Copy, PartialEq)]
enum Scope {
    Session,
    Transaction,
}

/// Returns the statements that set up a direct session.
pub(super) fn for_session(overrides_read_only: bool) -> String {
    // The last assignment takes a snapshot, for which a deferrable transaction could wait.
    let mut sql = String::from("BEGIN ISOLATION LEVEL READ COMMITTED;");
    sql += &assignments(Scope::Session);
    sql += "SET default_transaction_isolation = 'read committed'; SET idle_session_timeout = 0;";
    if overrides_read_only {
        sql += "SET default_transaction_read_only = off;";
    }
    sql + "COMMIT"
}

/// Returns the statements that begin a transaction in a session that is not set up.
pub(super) fn for_transaction(overrides_read_only: bool) -> String {
    let access = if overrides_read_only {
        " READ WRITE"
    } else {
        ""
    };
    let assignments = assignments(Scope::Transaction);
    format!("BEGIN ISOLATION LEVEL READ COMMITTED{access};{assignments}")
}

fn assignments(scope: Scope) -> String {
    let is_local = scope == Scope::Transaction;
    let set = if is_local { "SET LOCAL" } else { "SET" };
    let common = SETTINGS.map(|setting| format!("{set} {setting};")).concat();

    // This setting exists from PostgreSQL 17 on.
    format!(
        "{common} SELECT set_config('transaction_timeout', '0', {is_local}) \
         WHERE current_setting('transaction_timeout', true) IS NOT NULL;"
    )
}
