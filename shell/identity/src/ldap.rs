//! Finds a user and its groups in a directory, and checks the password with a bind.

use crate::{SecretSource, TIMEOUT, denied, is_loopback, unavailable};
use ldap3::{
    LdapConnAsync, LdapConnSettings, Scope, SearchEntry, SearchOptions, ldap_escape, parse_filter,
};
use packhorse_access::{Error, ErrorKind, Identity, Provider};
use packhorse_auth::IdentityProvider;
use packhorse_tls::ClientOptions;
use packhorse_tls::rustls::ClientConfig;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;
use url::Url;

const MAX_ENTRIES: i32 = 10_000;
/// The result codes `busy` and `unavailable`.
const TRANSIENT: [u32; 2] = [51, 52];

/// The settings of the section `ldap`.
#[expect(missing_docs, reason = "the table of settings describes them")]
pub struct LdapOptions {
    pub urls: Vec<String>,
    pub tls: ClientOptions,
    pub allow_plaintext: bool,
    pub bind_dn: String,
    pub bind_password: SecretSource,
    pub base_dn: String,
    pub user_filter: String,
    pub name_attribute: String,
    pub group_base_dn: String,
    pub group_filter: String,
}

/// A directory with one or more servers.
pub struct Ldap {
    options: LdapOptions,
    /// Each server, with the TLS configuration unless it is used without.
    servers: Vec<(Url, Option<Arc<ClientConfig>>)>,
    /// The server that has answered last.
    preferred: AtomicUsize,
}

impl Ldap {
    /// Checks the options without connecting. An error has the setting and the rule that it breaks.
    pub fn new(options: LdapOptions) -> Result<Ldap, (&'static str, String)> {
        let mut servers = Vec::new();
        for text in &options.urls {
            let is_server = |url: &Url| {
                let is_bare = url.path().len() <= 1 && url.query().is_none() && !text.contains('@');
                matches!(url.scheme(), "ldap" | "ldaps") && !crate::host(url).is_empty() && is_bare
            };
            let rule = "must be URLs such as ldaps://ldap.example.com, without a login or a DN";
            let url = Url::parse(text)
                .ok()
                .filter(is_server)
                .ok_or(("ldap.url", rule.into()))?;
            let may_be_plain =
                options.allow_plaintext || is_loopback(&url) && options.tls.ca_file.is_none();
            let tls = (url.scheme() == "ldaps" || !may_be_plain).then(|| options.tls.load());
            servers.push((
                url,
                tls.transpose()
                    .map_err(|error| ("ldap.ca_file", error.to_string()))?,
            ));
        }
        if options.base_dn.is_empty() {
            return Err((
                "ldap.base_dn",
                "must name the subtree of the users, such as dc=example,dc=com".into(),
            ));
        }
        for (setting, filter, dn, placeholders) in [
            ("ldap.user_filter", &options.user_filter, "{dn}", "{user}"),
            (
                "ldap.group_filter",
                &options.group_filter,
                "x",
                "{dn} or {user}",
            ),
        ] {
            let filled = fill(filter, "x", dn);
            if filled == *filter || parse_filter(filled).is_err() {
                return Err((
                    setting,
                    format!("must be an LDAP filter that contains {placeholders}"),
                ));
            }
        }
        Ok(Ldap {
            options,
            servers,
            preferred: 0.into(),
        })
    }

    async fn ask(&self, server: usize, user: &str, password: &str) -> Result<Identity, Error> {
        let (options, (url, tls)) = (&self.options, &self.servers[server]);
        let settings = tls.iter().fold(LdapConnSettings::new(), |settings, tls| {
            settings
                .set_config(Arc::clone(tls))
                .set_starttls(url.scheme() == "ldap")
        });
        let (connection, mut ldap) = LdapConnAsync::from_url_with_settings(settings, url)
            .await
            .map_err(unavailable)?;
        tokio::spawn(connection.drive());
        if !options.bind_dn.is_empty() {
            let bound = ldap
                .simple_bind(
                    &options.bind_dn,
                    &(options.bind_password)().map_err(unavailable)?,
                )
                .await;
            bound
                .and_then(|result| result.success())
                .map_err(|error| unavailable(format!("ldap.bind_dn: {error}")))?;
        }
        let found = search(
            &mut ldap,
            &options.base_dn,
            &fill(&options.user_filter, user, ""),
            &options.name_attribute,
        )
        .await?;
        let (dn, names) = match &found[..] {
            [(dn, names)] if !dn.is_empty() => (dn, names),
            [] => return Err(denied("unknown user")),
            _ => {
                return Err(denied(format!(
                    "ldap.user_filter matches {} entries",
                    found.len()
                )));
            }
        };
        // The directory ignores case and spaces, so the name is the stored one, not the typed one.
        let name = names
            .iter()
            .min()
            .ok_or_else(|| denied(format!("{dn:?} lacks ldap.name_attribute")))?;
        let base = if options.group_base_dn.is_empty() {
            &options.base_dn
        } else {
            &options.group_base_dn
        };
        let groups = search(
            &mut ldap,
            base,
            &fill(&options.group_filter, name, dn),
            "cn",
        )
        .await?;
        let result = ldap.simple_bind(dn, password).await.map_err(unavailable)?;
        // The answer is complete, whether or not the server gets this.
        let _ = ldap.unbind().await;
        match result.rc {
            0 => Ok(Identity {
                name: name.clone(),
                groups: groups.into_iter().flat_map(group_names).collect(),
                expires_ms: None,
            }),
            code if TRANSIENT.contains(&code) => Err(unavailable(result)),
            _ => Err(denied(format!(
                "the directory refused the password of {name:?}: {result}"
            ))),
        }
    }
}

impl IdentityProvider for Ldap {
    fn kind(&self) -> Provider {
        Provider::Ldap
    }

    fn verify(&self, user: &str, password: &str, _: Instant) -> Result<Identity, Error> {
        // A bind without a password succeeds as an anonymous one, and a server may end a password at a NUL.
        if password.is_empty() || password.contains('\0') {
            return Err(denied("an LDAP password must not be empty or contain NUL"));
        }
        if user.trim().is_empty() || user.contains(|c: char| c.is_control() || "*()\\".contains(c))
        {
            return Err(denied(
                "an LDAP user name must not be empty or contain filter or control characters",
            ));
        }
        let mut failures = Vec::new();
        for server in (0..self.servers.len())
            .cycle()
            .skip(self.preferred.load(Relaxed))
            .take(self.servers.len())
        {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(unavailable)?;
            let answer = runtime.block_on(async {
                tokio::time::timeout(TIMEOUT, self.ask(server, user, password)).await
            });
            // A name lookup may still be running.
            runtime.shutdown_background();
            match answer
                .unwrap_or_else(|_| Err(unavailable(format!("no answer within {TIMEOUT:?}"))))
            {
                Err(error) if error.kind == ErrorKind::Unavailable => {
                    failures.push(format!("{}: {error}", self.servers[server].0))
                }
                answer => {
                    self.preferred.store(server, Relaxed);
                    return answer;
                }
            }
        }
        Err(unavailable(failures.join("; ")))
    }
}

/// Returns the DN of each matching entry, and its values of `attribute`.
async fn search(
    ldap: &mut ldap3::Ldap,
    base: &str,
    filter: &str,
    attribute: &str,
) -> Result<Vec<(String, Vec<String>)>, Error> {
    let limited = ldap.with_search_options(SearchOptions::new().sizelimit(MAX_ENTRIES));
    let found = limited
        .search(base, Scope::Subtree, filter, [attribute])
        .await
        .and_then(|result| result.success());
    let (entries, _) =
        found.map_err(|error| unavailable(format!("cannot search {base}: {error}")))?;
    let entries = entries.into_iter().map(SearchEntry::construct);
    Ok(entries
        .map(|entry| (entry.dn, entry.attrs.into_values().flatten().collect()))
        .collect())
}

/// A group goes by its DN and its common names, but a common name cannot stand for another group's DN.
fn group_names((dn, names): (String, Vec<String>)) -> impl Iterator<Item = String> {
    names
        .into_iter()
        .filter(|name| !name.contains('='))
        .chain([dn])
}

/// Replaces the placeholders in one pass, so that a value cannot introduce another.
fn fill(filter: &str, user: &str, dn: &str) -> String {
    Vec::from_iter(
        filter
            .split("{dn}")
            .map(|part| part.replace("{user}", &ldap_escape(user))),
    )
    .join(&ldap_escape(dn))
}

#[cfg(test)]
mod tests {
    #[test]
    fn values_stay_text_in_a_filter() {
        assert_eq!(
            super::fill("(|(a={user})(b={dn}))", "{dn}*", "cn={user})("),
            r"(|(a={dn}\2a)(b=cn={user}\29\28))"
        );
    }
}
