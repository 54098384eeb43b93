//! The identity providers that the settings describe.

use crate::config::invalid;
use crate::load::{Effective, Mistake, Origin};
use crate::settings::SETTINGS;
use packhorse_auth::IdentityProvider;
use packhorse_identity::{Ldap, LdapOptions, Oidc, OidcOptions, SecretSource};
use packhorse_tls::ClientOptions;
use std::sync::Arc;
use std::time::Duration;

/// Checks the settings and reads their files, but connects to nothing.
pub(crate) fn configured(settings: &Effective) -> Result<Vec<Arc<dyn IdentityProvider>>, Mistake> {
    let text = |name| settings.text(name).to_owned();
    let list = |name| settings.list(name).to_vec();
    let mistake = |(setting, rule): (&'static str, String)| invalid(settings, setting, rule);

    let mut providers: Vec<Arc<dyn IdentityProvider>> = Vec::new();
    if is_enabled(settings, "oidc.issuer", !text("oidc.issuer").is_empty())? {
        let options = OidcOptions {
            issuer: text("oidc.issuer"),
            tls: tls(text("oidc.ca_file")),
            discovery_token: Arc::new(secret(settings, "oidc.discovery_token")?),
            audience: list("oidc.audience"),
            audience_claim: text("oidc.audience_claim"),
            algorithms: list("oidc.algorithms"),
            key_cache: Duration::from_millis(settings.number("oidc.key_cache_ms")),
            name_claim: text("oidc.name_claim"),
            group_claims: list("oidc.group_claims"),
            client_id: text("oidc.client_id"),
            client_secret: secret(settings, "oidc.client_secret")?,
            scopes: list("oidc.scopes"),
            redirect_url: text("oidc.redirect_url"),
        };
        providers.push(Arc::new(Oidc::new(options).map_err(mistake)?));
    }

    if is_enabled(settings, "ldap.url", !list("ldap.url").is_empty())? {
        let options = LdapOptions {
            urls: list("ldap.url"),
            tls: tls(text("ldap.ca_file")),
            allow_plaintext: settings.flag("ldap.allow_plaintext"),
            bind_dn: text("ldap.bind_dn"),
            bind_password: secret(settings, "ldap.bind_password")?,
            base_dn: text("ldap.base_dn"),
            user_filter: text("ldap.user_filter"),
            name_attribute: text("ldap.name_attribute"),
            group_base_dn: text("ldap.group_base_dn"),
            group_filter: text("ldap.group_filter"),
        };
        providers.push(Arc::new(Ldap::new(options).map_err(mistake)?));
    }
    Ok(providers)
}

/// Returns `is_set`, which says whether the setting `switch` enables its provider. Fails if
/// `switch` was left out although another setting of its section was changed. Numeric settings do
/// not count.
fn is_enabled(settings: &Effective, switch: &'static str, is_set: bool) -> Result<bool, Mistake> {
    let mut section = SETTINGS
        .iter()
        .filter(|setting| setting.name.split('.').next() == switch.split('.').next());
    let changed = section.find(|setting| {
        setting.kind.range().is_none() && *settings.get(setting.name).0 != (setting.default)()
    });

    match changed {
        Some(setting) if *settings.origin(switch) == Origin::Default => Err(Mistake(format!(
            "{}: {} needs {switch}",
            settings.origin(setting.name),
            setting.name
        ))),
        _ => Ok(is_set),
    }
}

fn tls(ca_file: String) -> ClientOptions {
    ClientOptions {
        ca_file: (!ca_file.is_empty()).then(|| ca_file.into()),
        ..ClientOptions::default()
    }
}

/// Checks that a secret is readable now, and returns a function that reads it again for each use.
fn secret(settings: &Effective, name: &'static str) -> Result<SecretSource, Mistake> {
    settings.secret(name)?;
    let settings = settings.clone();
    Ok(Box::new(move || {
        settings.secret(name).map_err(|mistake| mistake.0)
    }))
}
