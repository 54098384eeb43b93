//! The first administrator, who is added from the settings and is the same on all nodes.

use super::file;
use crate::load::Effective;
use crate::users_file::UsersFile;
use packhorse_access::{Error, ErrorKind, PasswordHash, Role};
use packhorse_auth::Accounts;
use packhorse_broker::StoredUsers;

/// Returns the users file of a node that starts in a cluster.
fn shared_file(settings: &Effective) -> Option<UsersFile> {
    if settings.text("cluster.name").is_empty() {
        return None;
    }
    file(settings)
}

/// Returns a hash that is the same on all nodes. A SCRAM salt is public, so it must not derive from
/// the secret.
fn common_hash(settings: &Effective, password: &str) -> Result<PasswordHash, Error> {
    let cluster = settings.text("cluster.name").as_bytes();
    let user = settings.text("auth.admin_user").as_bytes();
    packhorse_auth::hash_password_with_salt(password, packhorse_sasl::scram::hmac(cluster, user))
}

/// Gives the administrator from the settings a fixed id and password hash, so that brokers which
/// ran alone agree on that user when they form a cluster. Each had chosen both at random.
///
/// This applies only before the users file is first shared, and only if the password is still the
/// configured one.
pub(super) fn align_first_admin(accounts: &Accounts, settings: &Effective) -> Result<(), Error> {
    let Some(file) = shared_file(settings) else {
        return Ok(());
    };
    let Some(StoredUsers {
        users,
        revision: None,
    }) = file.load_revision()?
    else {
        return Ok(());
    };

    let name = settings.text("auth.admin_user");
    let password = settings.secret("auth.admin_password").unwrap_or_default();
    let password = password.trim_end_matches(['\r', '\n']);
    let user = users
        .get(name)
        .filter(|user| user.id != StoredUsers::FIRST_ADMIN_ID);
    let needs_alignment = user
        .and_then(|user| user.password.as_ref())
        .is_some_and(|hash| hash.scram.matches(password));
    if !needs_alignment {
        return Ok(());
    }

    accounts.edit(|users| {
        let user = users.get_mut(name)?;
        user.password = Some(common_hash(settings, password)?);
        // With `FIRST_ADMIN_ID`, the cluster would not import this existing user.
        user.id = 0;
        Ok(())
    })
}

/// Adds the administrator from the settings. An existing user is never overwritten, so that a
/// changed password survives a restart.
pub(super) fn add_first_admin(accounts: &Accounts, settings: &Effective) -> Result<(), Error> {
    let name = settings.text("auth.admin_user");
    if accounts
        .access()
        .users()
        .is_some_and(|users| users.has_admin() || users.get(name).is_some())
    {
        return Ok(());
    }

    let password = settings
        .secret("auth.admin_password")
        .map_err(|mistake| ErrorKind::Invalid.error(mistake.0))?;
    if password.is_empty() {
        return Ok(());
    }

    let added = accounts.edit(|users| {
        let user = users.add(name, packhorse_auth::new_user_id())?;
        // A variable that was filled from a file often keeps its line ending.
        let password = password.trim_end_matches(['\r', '\n']);
        if shared_file(settings).is_some() {
            user.password = Some(common_hash(settings, password)?);
            user.id = StoredUsers::FIRST_ADMIN_ID;
        } else {
            user.password = Some(packhorse_auth::hash_password(password)?);
        }
        user.role = Role::Admin;
        Ok(())
    });

    // Another process of the same database may have been faster.
    if added.is_err() && accounts.access().user(name).is_some() {
        return Ok(());
    }
    added.map_err(|error| {
        error
            .kind
            .error(format!("auth.admin_user and auth.admin_password: {error}"))
    })?;

    tracing::info!("audit: the first administrator {name:?} was added from the settings");
    Ok(())
}
