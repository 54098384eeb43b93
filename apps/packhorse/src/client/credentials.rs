//! The login of client commands. Each part comes from its flag, else from the URL, else from the
//! environment.

use crate::client::endpoint::Endpoint;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;

/// What to do about a refused login.
pub(crate) const ADVICE: &str =
    "use PACKHORSE_USER and PACKHORSE_PASSWORD, or --user and --password";

/// A user name and password.
#[derive(Args, Clone)]
pub(crate) struct UserLogin {
    /// User to log in as [env: PACKHORSE_USER]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Password to log in with; other processes can see it, so prefer the variable [env: PACKHORSE_PASSWORD]
    #[arg(long, allow_hyphen_values = true)]
    password: Option<String>,
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl UserLogin {
    pub(crate) fn resolve(&self, endpoint: &Endpoint) -> Option<(String, String)> {
        let choose = |flag: &Option<String>, url: &Option<String>, name| {
            flag.clone()
                .or_else(|| url.clone())
                .or_else(|| variable(name))
        };

        let user = choose(&self.user, &endpoint.user, "PACKHORSE_USER")?;
        let password = choose(&self.password, &endpoint.password, "PACKHORSE_PASSWORD");
        Some((user, password.unwrap_or_default()))
    }

    /// Returns the value of the `Authorization` header. A token takes precedence over a user from
    /// the environment.
    pub(crate) fn authorization(&self, endpoint: &Endpoint) -> Option<String> {
        match variable("PACKHORSE_TOKEN") {
            Some(token) if self.user.is_none() && endpoint.user.is_none() => {
                Some(format!("Bearer {}", token.trim()))
            }
            _ => self.resolve(endpoint).map(|(user, password)| {
                format!("Basic {}", STANDARD.encode(user + ":" + &password))
            }),
        }
    }
}

/// Returns the operator's name for audit records, from the environment.
pub(crate) fn operator() -> Option<String> {
    ["PACKHORSE_USER", "USER", "LOGNAME"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|who| !who.is_empty()))
}
