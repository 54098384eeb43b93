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

/// Maximum entries in the result of a search.
const MAX_ENTRIES: i32 = 10_000;
/// The result code `success`.
const SUCCESS: u32 = 0;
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
    servers: Vec<Server>,
    /// The index of the server that has answered last, which is asked first.
    preferred: AtomicUsize,
}

/// One server of the directory.
struct Server {
    url: Url,
    /// `None` if the connection is not encrypted.
    tls: Option<Arc<ClientConfig>>,
}

impl Server {
    /// Checks one URL of `ldap.url`, and loads the TLS configuration if that server needs it.
    fn new(text: &str, options: &LdapOptions) -> Result<Server, (&'static str, String)> {
        let is_server = |url: &Url| {
            let is_bare = url.path().len() <= 1 && url.query().is_none() && !text.contains('@');
            matches!(url.scheme(), "ldap" | "ldaps") && !crate::host(url).is_empty() && is_bare
        };
        let Some(url) = Url::parse(text).ok().filter(is_server) else {
            let rule = "must be URLs such as ldaps://ldap.example.com, without a login or a DN";
            return Err(("ldap.url", rule.into()));
        };

        let may_be_plain =
            options.allow_plaintext || (is_loopback(&url) && options.tls.ca_file.is_none());
        if may_be_plain && url.scheme() != "ldaps" {
            return Ok(Server { url, tls: None });
        }

        let tls = options
            .tls
            .load()
            .map_err(|error| ("ldap.ca_file", error.to_string()))?;
        Ok(Server {
            url,
            tls: Some(tls),
        })
    }

    /// Opens a connection, and spawns the task that drives it. With TLS, an `ldap://` URL uses
    /// StartTLS.
    async fn connect(&self) -> Result<ldap3::Ldap, Error> {
        let mut settings = LdapConnSettings::new();
        if let Some(tls) = &self.tls {
            settings = settings
                .set_config(Arc::clone(tls))
                .set_starttls(self.url.scheme() == "ldap");
        }

        let (connection, ldap) = LdapConnAsync::from_url_with_settings(settings, &self.url)
            .await
            .map_err(unavailable)?;
        tokio::spawn(connection.drive());
        Ok(ldap)
    }
}

/// An entry that a search has found.
struct Entry {
    dn: String,
    /// The values of the attribute that the search asked for.
    names: Vec<String>,
}

impl Ldap {
    /// Checks the options without connecting. An error has the setting and the rule that it breaks.
    pub fn new(options: LdapOptions) -> Result<Ldap, (&'static str, String)> {
        let mut servers = Vec::new();
        for text in &options.urls {
            servers.push(Server::new(text, &options)?);
        }

        if options.base_dn.is_empty() {
            return Err((
                "ldap.base_dn",
                "must name the subtree of the users, such as dc=example,dc=com".into(),
            ));
        }

        // The user's DN is not known yet when the user filter runs, so `{dn}` does not count as a
        // placeholder there.
        if !is_filter_template(&options.user_filter, "{dn}") {
            return Err((
                "ldap.user_filter",
                "must be an LDAP filter that contains {user}".into(),
            ));
        }
        if !is_filter_template(&options.group_filter, "x") {
            return Err((
                "ldap.group_filter",
                "must be an LDAP filter that contains {dn} or {user}".into(),
            ));
        }

        Ok(Ldap {
            options,
            servers,
            preferred: 0.into(),
        })
    }

    /// Runs one login against one server.
    async fn ask(&self, server: &Server, user: &str, password: &str) -> Result<Identity, Error> {
        let mut ldap = server.connect().await?;
        self.bind_for_search(&mut ldap).await?;

        // The directory ignores case and spaces, so the name is the stored one, not the typed one.
        let Entry { dn, names } = self.find_user(&mut ldap, user).await?;
        let name = names
            .iter()
            .min()
            .ok_or_else(|| denied(format!("{dn:?} lacks ldap.name_attribute")))?;
        let groups = self.find_groups(&mut ldap, name, &dn).await?;

        let result = ldap.simple_bind(&dn, password).await.map_err(unavailable)?;
        // The answer is complete, whether or not the server gets this.
        let _ = ldap.unbind().await;

        match result.rc {
            SUCCESS => Ok(Identity {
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

    /// Logs in as `ldap.bind_dn`. Without that setting, the searches are anonymous.
    async fn bind_for_search(&self, ldap: &mut ldap3::Ldap) -> Result<(), Error> {
        let options = &self.options;
        if options.bind_dn.is_empty() {
            return Ok(());
        }

        let password = (options.bind_password)().map_err(unavailable)?;
        ldap.simple_bind(&options.bind_dn, &password)
            .await
            .and_then(|result| result.success())
            .map_err(|error| unavailable(format!("ldap.bind_dn: {error}")))?;
        Ok(())
    }

    /// Returns the user's entry, which must be the only match.
    async fn find_user(&self, ldap: &mut ldap3::Ldap, user: &str) -> Result<Entry, Error> {
        let options = &self.options;
        let filter = fill(&options.user_filter, user, "");
        let mut found = search(ldap, &options.base_dn, &filter, &options.name_attribute).await?;

        match &found[..] {
            [entry] if !entry.dn.is_empty() => Ok(found.remove(0)),
            [] => Err(denied("unknown user")),
            _ => Err(denied(format!(
                "ldap.user_filter matches {} entries",
                found.len()
            ))),
        }
    }

    async fn find_groups(
        &self,
        ldap: &mut ldap3::Ldap,
        name: &str,
        dn: &str,
    ) -> Result<Vec<Entry>, Error> {
        let options = &self.options;
        let base = if options.group_base_dn.is_empty() {
            &options.base_dn
        } else {
            &options.group_base_dn
        };

        let filter = fill(&options.group_filter, name, dn);
        search(ldap, base, &filter, "cn").await
    }
}

impl IdentityProvider for Ldap {
    fn kind(&self) -> Provider {
        Provider::Ldap
    }

    fn verify(&self, user: &str, password: &str, _: Instant) -> Result<Identity, Error> {
        // A bind without a password succeeds as an anonymous one, and a server may end a password
        // at a NUL.
        if password.is_empty() || password.contains('\0') {
            return Err(denied("an LDAP password must not be empty or contain NUL"));
        }
        if user.trim().is_empty() || user.contains(|c: char| c.is_control() || "*()\\".contains(c))
        {
            return Err(denied(
                "an LDAP user name must not be empty or contain filter or control characters",
            ));
        }

        // Try each server once, starting with the preferred one.
        let count = self.servers.len();
        let indexes = (0..count)
            .cycle()
            .skip(self.preferred.load(Relaxed))
            .take(count);
        let mut failures = Vec::new();
        for index in indexes {
            let server = &self.servers[index];
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .map_err(unavailable)?;
            let answer = runtime.block_on(async {
                tokio::time::timeout(TIMEOUT, self.ask(server, user, password)).await
            });
            // Dropping the runtime would wait for a name lookup that may still be running.
            runtime.shutdown_background();

            let answer = answer
                .unwrap_or_else(|_| Err(unavailable(format!("no answer within {TIMEOUT:?}"))));
            match answer {
                Err(error) if error.kind == ErrorKind::Unavailable => {
                    failures.push(format!("{}: {error}", server.url));
                }
                answer => {
                    self.preferred.store(index, Relaxed);
                    return answer;
                }
            }
        }

        Err(unavailable(failures.join("; ")))
    }
}

/// Returns the entries below `base` that match `filter`, each with its values of `attribute`.
async fn search(
    ldap: &mut ldap3::Ldap,
    base: &str,
    filter: &str,
    attribute: &str,
) -> Result<Vec<Entry>, Error> {
    let limited = ldap.with_search_options(SearchOptions::new().sizelimit(MAX_ENTRIES));
    let (entries, _) = limited
        .search(base, Scope::Subtree, filter, [attribute])
        .await
        .and_then(|result| result.success())
        .map_err(|error| unavailable(format!("cannot search {base}: {error}")))?;

    let entries = entries
        .into_iter()
        .map(SearchEntry::construct)
        .map(|entry| Entry {
            dn: entry.dn,
            names: entry.attrs.into_values().flatten().collect(),
        });
    Ok(entries.collect())
}

/// Returns a group's common names and its DN. A common name with `=` is left out, so that it cannot
/// pose as another DN.
fn group_names(group: Entry) -> impl Iterator<Item = String> {
    let common_names = group.names.into_iter().filter(|name| !name.contains('='));
    common_names.chain([group.dn])
}

/// Returns whether filling in a user and `sample_dn` changes `filter`, and gives a valid LDAP
/// filter.
fn is_filter_template(filter: &str, sample_dn: &str) -> bool {
    let filled = fill(filter, "x", sample_dn);
    filled != filter && parse_filter(filled).is_ok()
}

/// Replaces `{user}` and `{dn}` with escaped values. It takes one pass, so that a value cannot
/// introduce a placeholder.
fn fill(filter: &str, user: &str, dn: &str) -> String {
    let parts: Vec<String> = filter
        .split("{dn}")
        .map(|part| part.replace("{user}", &ldap_escape(user)))
        .collect();
    parts.join(&ldap_escape(dn))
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
