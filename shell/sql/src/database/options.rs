//! Every connection option of libpq, with its environment variable. Each is honored, or refused by
//! name.

/// How much of an option is implemented.
#[derive(Clone, Copy)]
pub(super) enum Support {
    Honored,
    /// Only these values, which describe what Packhorse does anyway. Without any, the option must
    /// not be set.
    Only(&'static [&'static str]),
}

use Support::{Honored, Only};

/// The name of each option, its environment variable if it has one, and its support.
pub(super) const OPTIONS: &[(&str, Option<&str>, Support)] = &[
    ("host", Some("PGHOST"), Honored),
    ("hostaddr", Some("PGHOSTADDR"), Honored),
    ("port", Some("PGPORT"), Honored),
    ("dbname", Some("PGDATABASE"), Honored),
    ("user", Some("PGUSER"), Honored),
    ("password", Some("PGPASSWORD"), Honored),
    ("passfile", Some("PGPASSFILE"), Honored),
    ("service", Some("PGSERVICE"), Honored),
    ("sslmode", Some("PGSSLMODE"), Honored),
    ("requiressl", Some("PGREQUIRESSL"), Honored),
    ("sslrootcert", Some("PGSSLROOTCERT"), Honored),
    ("sslcrl", Some("PGSSLCRL"), Honored),
    ("sslcrldir", Some("PGSSLCRLDIR"), Honored),
    ("sslcert", Some("PGSSLCERT"), Honored),
    ("sslkey", Some("PGSSLKEY"), Honored),
    ("sslsni", Some("PGSSLSNI"), Honored),
    ("channel_binding", Some("PGCHANNELBINDING"), Honored),
    ("connect_timeout", Some("PGCONNECT_TIMEOUT"), Honored),
    ("application_name", Some("PGAPPNAME"), Honored),
    ("fallback_application_name", None, Honored),
    ("options", Some("PGOPTIONS"), Honored),
    ("keepalives", None, Honored),
    ("keepalives_idle", None, Honored),
    ("keepalives_interval", None, Honored),
    ("keepalives_count", None, Honored),
    ("tcp_user_timeout", None, Honored),
    // This one is Packhorse's own.
    ("allow_fsync_off", None, Honored),
    // Whichever of these is given, only a writable server will do.
    (
        "target_session_attrs",
        Some("PGTARGETSESSIONATTRS"),
        Only(&["read-write", "primary", "any"]),
    ),
    (
        "load_balance_hosts",
        Some("PGLOADBALANCEHOSTS"),
        Only(&["disable"]),
    ),
    (
        "client_encoding",
        Some("PGCLIENTENCODING"),
        Only(&["UTF8", "UTF-8", "unicode", "auto"]),
    ),
    ("replication", None, Only(&["false", "off", "no", "0"])),
    (
        "min_protocol_version",
        Some("PGMINPROTOCOLVERSION"),
        Only(&["3.0"]),
    ),
    (
        "max_protocol_version",
        Some("PGMAXPROTOCOLVERSION"),
        Only(&["3.0", "3.2", "latest"]),
    ),
    (
        "sslnegotiation",
        Some("PGSSLNEGOTIATION"),
        Only(&["postgres"]),
    ),
    ("sslcompression", Some("PGSSLCOMPRESSION"), Only(&["0"])),
    ("sslcertmode", Some("PGSSLCERTMODE"), Only(&["allow"])),
    (
        "ssl_min_protocol_version",
        Some("PGSSLMINPROTOCOLVERSION"),
        Only(&["TLSv1", "TLSv1.1", "TLSv1.2"]),
    ),
    (
        "ssl_max_protocol_version",
        Some("PGSSLMAXPROTOCOLVERSION"),
        Only(&["TLSv1.3"]),
    ),
    (
        "gssencmode",
        Some("PGGSSENCMODE"),
        Only(&["disable", "prefer"]),
    ),
    ("gssdelegation", Some("PGGSSDELEGATION"), Only(&["0"])),
    ("gsslib", Some("PGGSSLIB"), Only(&[])),
    ("krbsrvname", Some("PGKRBSRVNAME"), Only(&[])),
    ("require_auth", Some("PGREQUIREAUTH"), Only(&[])),
    ("requirepeer", Some("PGREQUIREPEER"), Only(&[])),
    ("sslpassword", None, Only(&[])),
    ("sslkeylogfile", None, Only(&[])),
    ("scram_client_key", None, Only(&[])),
    ("scram_server_key", None, Only(&[])),
    ("oauth_issuer", None, Only(&[])),
    ("oauth_client_id", None, Only(&[])),
    ("oauth_client_secret", None, Only(&[])),
    ("oauth_scope", None, Only(&[])),
];

/// The variables that set a parameter of each session.
pub(super) const SESSION_VARIABLES: [(&str, &str); 3] = [
    ("PGDATESTYLE", "DateStyle"),
    ("PGTZ", "TimeZone"),
    ("PGGEQO", "geqo"),
];

/// Returns the name of an option as the table has it.
pub(super) fn known(key: &str) -> Result<&'static str, String> {
    if let Some((name, ..)) = OPTIONS.iter().find(|(name, ..)| *name == key) {
        return Ok(name);
    }

    let honored = OPTIONS
        .iter()
        .filter(|(.., support)| matches!(support, Honored))
        .map(|(name, ..)| *name);
    Err(format!(
        "the option {key:?} is unknown; the options include {}",
        Vec::from_iter(honored).join(", ")
    ))
}
