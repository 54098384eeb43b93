//! Users in a running broker: their settings, the first administrator, and following the users
//! file.

mod first_admin;
mod sharing;
mod table;

pub(crate) use table::follow_table;

use crate::config::invalid;
use crate::exit::ExitReason;
use crate::load::{Effective, Mistake};
use crate::network::Network;
use crate::postgres::{self, UsersDatabase};
use crate::providers;
use crate::registry::Registry;
use crate::reload::{Commit, Reloadable};
use crate::replica::{self, Membership, ReplicatedUsers};
use crate::users_file::UsersFile;
use first_admin::{add_first_admin, align_first_admin};
use packhorse_access::{Error, ErrorKind, Policy, Users, shell_word};
use packhorse_auth::{Accounts, Checker, UserStore};
use packhorse_broker::Mail;
use packhorse_net::{Mailbox, Post};
use packhorse_sasl::Mechanism;
use packhorse_sql::UserTable;
use sharing::Sharing;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the broker looks for offline changes to the users file.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);

const NEEDS_USER: &str = "listening beyond loopback needs a configured user";
const SET_PASSWORD: &str =
    "set PACKHORSE_AUTH__ADMIN_PASSWORD or PACKHORSE_AUTH__ADMIN_PASSWORD_FILE";

/// Returns the users file, unless the users are in a database or a replica set.
fn file(settings: &Effective) -> Option<UsersFile> {
    if postgres::is_configured(settings) || replica::is_configured(settings) {
        return None;
    }
    Some(UsersFile::new(settings.text("data.dir")))
}

fn load_file(settings: &Effective) -> Result<Option<Users>, String> {
    file(settings)
        .map_or(Ok(None), |file| file.load())
        .map_err(|error| error.text)
}

pub(crate) fn policy(settings: &Effective) -> Result<Policy, Mistake> {
    let mut policy = Policy::default();
    let known = |name: &String| {
        Mechanism::by_name(&name.to_ascii_uppercase())
            .filter(|mechanism| *mechanism != Mechanism::Anonymous)
    };
    let mechanisms: Option<Vec<_>> = settings.list("auth.mechanisms").iter().map(known).collect();
    policy.mechanisms = mechanisms.filter(|all| !all.is_empty()).ok_or_else(|| {
        invalid(
            settings,
            "auth.mechanisms",
            "must be one or more of EXTERNAL, SCRAM-SHA-256 and PLAIN",
        )
    })?;

    policy.loopback_guests = settings.text("auth.anonymous") == "loopback";
    policy.allow_plaintext = settings.flag("auth.allow_plaintext");
    policy.allowed_origins = settings.list("http.allowed_origins").into();
    if !policy
        .allowed_origins
        .iter()
        .all(|origin| origin.contains("://"))
    {
        return Err(invalid(
            settings,
            "http.allowed_origins",
            "must be origins such as https://console.example.com",
        ));
    }

    policy.providers = providers::configured(settings)?
        .iter()
        .map(|provider| provider.kind())
        .collect();
    policy.groups.clone_from(&settings.groups);
    Ok(policy)
}

/// Returns whether the node gets its users from others. Until then, only nodes can log in from
/// beyond loopback.
fn gets_users_from_others(settings: &Effective) -> bool {
    let has_users_file = file(settings).is_some();
    let has_seeds = !settings.list("cluster.join").is_empty();
    (has_users_file && has_seeds) || replica::is_configured(settings)
}

/// Checks the precondition for listening beyond loopback. Unreadable files pass here and fail in
/// [`start`].
pub(crate) fn require_user(settings: &Effective) -> Result<(), String> {
    if gets_users_from_others(settings) {
        return Ok(());
    }
    let Some(file) = file(settings) else {
        return Ok(());
    };

    let has_no_users = file
        .load()
        .is_ok_and(|users| users.as_ref().is_none_or(Users::is_empty));
    let lacks_admin_password = || {
        settings
            .secret("auth.admin_password")
            .is_ok_and(|password| password.is_empty())
    };
    if has_no_users && lacks_admin_password() {
        if settings.is_temporary {
            return Err(format!("{NEEDS_USER}; {SET_PASSWORD}"));
        }
        return Err(needs_user(&format!(
            "--data {}",
            shell_word(settings.text("data.dir"))
        )));
    }
    Ok(())
}

/// Like [`require_user`], for the users of a database, which are known only after connecting.
pub(crate) fn check_exposure(
    settings: &Effective,
    accounts: &Accounts,
    mut listeners: impl Iterator<Item = SocketAddr>,
) -> Result<(), Mistake> {
    match listeners.find(|address| !address.ip().to_canonical().is_loopback()) {
        Some(address) if accounts.access().is_open() && !gets_users_from_others(settings) => {
            Err(Mistake(format!("{address}: {}", needs_user("--store URL"))))
        }
        _ => Ok(()),
    }
}

fn needs_user(place: &str) -> String {
    format!("{NEEDS_USER}; run `packhorse user add admin --role admin {place}`, or {SET_PASSWORD}")
}

/// Checks that the users, or else the password of the first administrator, can be read.
pub(crate) fn check_files(settings: &Effective) -> Result<(), Mistake> {
    let users = load_file(settings).map_err(Mistake)?;
    if users.is_some_and(|users| users.has_admin()) {
        Ok(())
    } else {
        settings.secret("auth.admin_password").map(drop)
    }
}

/// Loads the users and posts them to every shard. This must happen before any listener is served.
pub(crate) fn start(
    settings: &Effective,
    membership: Option<Arc<Membership>>,
    mailboxes: Arc<[Arc<Mailbox>]>,
) -> Result<(Arc<Accounts>, Checker), ExitReason> {
    let file = UsersFile::new(settings.text("data.dir"));
    let policy = policy(settings)?;
    let database = postgres::database(settings)?;
    let publish = move |access: Arc<packhorse_access::Access>| {
        if access
            .users()
            .is_some_and(|users| !users.is_empty() && !users.has_admin())
        {
            tracing::warn!(
                "no user is an administrator; add one with `packhorse user add admin --role admin --data DIR`"
            );
        }
        for shard in mailboxes.iter() {
            shard.post(Post::Mail(Mail::set_access(Arc::clone(&access))));
        }
    };

    if let Some(membership) = membership {
        let accounts =
            Accounts::open(ReplicatedUsers(membership), policy, publish).map_err(exit)?;
        let checker = start_checker(settings, &accounts)?;
        return Ok((Arc::new(accounts), checker));
    }

    let accounts = match &database {
        Some(database) => Accounts::open(UsersDatabase(UserTable::new(database)), policy, publish),
        None => Accounts::open(file.clone(), policy, publish),
    };
    let accounts = Arc::new(accounts.map_err(exit)?);

    if let Err(error) = align_first_admin(&accounts, settings) {
        tracing::warn!(
            "the administrator from the settings may differ from that of other nodes: {error}"
        );
    }
    add_first_admin(&accounts, settings).map_err(exit)?;
    if database.is_some() {
        accounts.require_replica();
    }
    warn_of_doubtful_setup(&accounts, &file, database.is_some());

    let checker = start_checker(settings, &accounts)?;
    Ok((accounts, checker))
}

/// Puts the users of a replica set in force on the member that has begun to lead it.
pub(crate) fn take_over(settings: &Effective, accounts: &Accounts) -> Result<(), ExitReason> {
    accounts.reload(None).map_err(exit)?;
    add_first_admin(accounts, settings).map_err(exit)?;

    if accounts.access().is_open() {
        tracing::info!(
            "the replica set has no users, so clients are accepted only from loopback; add one with \
             `packhorse user add admin --role admin`"
        );
    }
    Ok(())
}

fn exit(error: Error) -> ExitReason {
    match error.kind {
        ErrorKind::Storage => ExitReason::Storage(error.text),
        _ => ExitReason::Config(error.text),
    }
}

fn warn_of_doubtful_setup(accounts: &Accounts, file: &UsersFile, has_database: bool) {
    if has_database && accounts.access().is_open() && file.version().is_some() {
        tracing::warn!(
            "{} is ignored; add users with `packhorse user add NAME --store URL`",
            file.path().display()
        );
    } else if !has_database && accounts.access().users().is_some_and(Users::is_empty) {
        tracing::warn!(
            "{} has no users, so nobody can log in; add one, or delete the file and restart",
            file.path().display()
        );
    }
}

/// Starts the threads that check logins, with the configured identity providers.
fn start_checker(settings: &Effective, accounts: &Accounts) -> Result<Checker, ExitReason> {
    let failed = |error| ExitReason::system("start the login threads", &error);
    let failure_delay = Duration::from_millis(settings.number("auth.failure_delay_ms"));
    let mut checker = Checker::start(failure_delay).map_err(failed)?;

    for provider in providers::configured(settings)? {
        let kind = provider.kind().name();
        if accounts.access().is_open() && !gets_users_from_others(settings) {
            return Err(ExitReason::Config(format!(
                "{kind} logins need a local administrator for when the provider is down; add one with `packhorse user add \
                 admin --role admin` and --data or --store, or set auth.admin_password_file"
            )));
        } else if settings.groups.is_empty() {
            tracing::warn!(
                "the configuration file has no [[group]], so nobody can log in through {kind}"
            );
        }
        checker.add_provider(provider).map_err(failed)?;
    }
    Ok(checker)
}

/// Connects the users file, if there is one, with the catalog of any cluster that the broker is in.
pub(crate) fn share(
    settings: &Effective,
    accounts: &Accounts,
    registry: &Arc<Registry>,
    network: &Arc<Network>,
) -> Option<Arc<Sharing>> {
    let registry = Arc::clone(registry);
    let network = Arc::clone(network);
    let sharing = Arc::new(Sharing {
        file: file(settings)?,
        registry,
        network,
        is_running: false.into(),
    });
    accounts.set_replica(sharing.clone());
    Some(sharing)
}

/// Follows the file and the catalog. Call it when the shards run, and before any listener is
/// served.
pub(crate) fn follow(sharing: Arc<Sharing>, accounts: &Arc<Accounts>) -> Result<(), ExitReason> {
    sharing.is_running.store(true, Ordering::Release);
    if let Err(error) = accounts.reload(None)
        && accounts.access().is_open()
    {
        return Err(ExitReason::Storage(error.text));
    }

    let watched = Arc::downgrade(accounts);
    let thread = std::thread::Builder::new()
        .name("users".into())
        .spawn(move || watch(&sharing, &watched));
    thread
        .map(drop)
        .map_err(|error| ExitReason::system("start the login threads", &error))
}

/// Reloads the users whenever the file or the cluster's catalog changes.
fn watch(sharing: &Sharing, accounts: &Weak<Accounts>) {
    let file = &sharing.file;
    // The pending request for a notice from the catalog. It is `None` at first and after a notice.
    let mut changes = None;
    let mut seen = None;
    let mut last_error: Option<Error> = None;

    while let Some(accounts) = accounts.upgrade() {
        let version = file.version();
        let is_notified = changes.is_none() && accounts.is_shared();
        // A failed read, as without free descriptors, can succeed later although the file is the
        // same.
        let should_retry = last_error
            .as_ref()
            .is_some_and(|error| error.kind == ErrorKind::Storage);

        if is_notified || version != seen || should_retry {
            let was_deleted = version.is_none() && seen.is_some();
            // The result says whether the users have changed.
            let result = accounts.reload(None);
            match &result {
                Ok(true) if is_notified => {
                    tracing::info!("audit: applied a change of the cluster's users")
                }
                Ok(true) => tracing::info!(
                    "audit: applied an offline change to {}",
                    file.path().display()
                ),
                Ok(false) if was_deleted && !accounts.is_shared() => {
                    tracing::warn!(
                        "{} is missing; its users stay in force until a restart",
                        file.path().display()
                    );
                }
                Err(error) if last_error.as_ref() != Some(error) => {
                    tracing::error!("the previous users stay in force: {error}")
                }
                _ => {}
            }
            seen = version;
            last_error = result.err();
        }

        // The file is polled, because notifications do not work on every system and volume.
        let notice = changes.get_or_insert_with(|| sharing.watch());
        if notice.recv_timeout(WATCH_INTERVAL).is_ok() {
            changes = None;
        }
    }
}

impl Reloadable for Arc<Accounts> {
    fn prepare(&self, settings: &Effective) -> Result<Commit, String> {
        let accounts = Arc::clone(self);
        let policy = policy(settings).map_err(|mistake| mistake.0)?;
        load_file(settings)?;
        // The commit reads the file again, so that it cannot undo a change that is made in between.
        Ok(Box::new(move || {
            if let Err(error) = accounts.reload(Some(policy)) {
                tracing::error!("the previous users and login settings stay in force: {error}");
            }
        }))
    }

    fn applies(&self, setting: &str) -> bool {
        matches!(
            setting,
            "auth.anonymous" | "auth.allow_plaintext" | "auth.mechanisms" | "http.allowed_origins"
        )
    }
}
