//! The identity providers: OpenID Connect and LDAP (`docs/operations/company-logins.md`).
//!
//! [`Oidc`] verifies signed tokens and runs the login for browsers. [`Ldap`] checks a password
//! against a directory. Both only establish a name and its groups; `packhorse-access` decides what
//! those may do.
//!
//! Start at either one's [`verify`](packhorse_auth::IdentityProvider::verify), which blocks on a
//! thread that `packhorse-auth` keeps for the provider.

mod ldap;
mod oidc;

pub use ldap::{Ldap, LdapOptions};
pub use oidc::{Oidc, OidcOptions};

use packhorse_access::{Error, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;
use url::Url;

/// The time for one exchange with a provider.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a secret each time that it is needed, so that it can be rotated. An empty one stands for
/// none.
pub type SecretSource = Box<dyn Fn() -> Result<String, String> + Send + Sync>;

/// Returns the host, without the brackets of an IPv6 address.
fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(url: &Url) -> bool {
    let host = host(url);
    host == "localhost"
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

/// Returns the error for a provider that could not be asked, which says nothing about the
/// credentials.
fn unavailable(why: impl ToString) -> Error {
    ErrorKind::Unavailable.error(why.to_string())
}

/// Returns the error for credentials that are refused.
fn denied(why: impl ToString) -> Error {
    ErrorKind::Denied.error(why.to_string())
}
