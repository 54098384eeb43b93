//! The identity providers: OpenID Connect and LDAP (`docs/operations/company-logins.md`).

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

/// Reads a secret each time that it is needed, so that it can be rotated. An empty one stands for none.
pub type SecretSource = Box<dyn Fn() -> Result<String, String> + Send + Sync>;

fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}

fn is_loopback(url: &Url) -> bool {
    host(url) == "localhost"
        || host(url)
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

fn unavailable(why: impl ToString) -> Error {
    ErrorKind::Unavailable.error(why.to_string())
}

fn denied(why: impl ToString) -> Error {
    ErrorKind::Denied.error(why.to_string())
}
