//! Verifies the tokens of an OpenID Connect provider, and reads a user from their claims.

mod browser;
mod issuer;
mod signatures;
#[cfg(test)]
mod tests;

use crate::{SecretSource, denied};
use issuer::{Issuer, Published};
use jsonwebtoken::errors::ErrorKind as TokenError;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation};
use packhorse_access::{Error, Identity, Provider};
use packhorse_auth::{BrowserLogin, IdentityProvider};
use packhorse_tls::ClientOptions;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// How far the provider's clock may be ahead. Expiry has no such allowance.
const CLOCK_SKEW_S: u64 = 60;

/// The settings of the section `oidc`.
#[expect(missing_docs, reason = "the table of settings describes them")]
pub struct OidcOptions {
    pub issuer: String,
    pub tls: ClientOptions,
    pub discovery_token: Arc<SecretSource>,
    pub audience: Vec<String>,
    pub audience_claim: String,
    pub algorithms: Vec<String>,
    pub key_cache: Duration,
    pub name_claim: String,
    pub group_claims: Vec<String>,
    pub client_id: String,
    pub client_secret: SecretSource,
    pub scopes: Vec<String>,
    pub redirect_url: String,
}

/// Whom a token must be meant for.
#[derive(Clone, Copy)]
struct Audience<'a> {
    claim: &'a str,
    accepted: &'a [String],
}

impl Audience<'_> {
    fn check(self, claims: &Value) -> Result<(), Error> {
        let named = match claim(claims, self.claim) {
            Value::Null => return Err(denied(format!("the token lacks the claim {}", self.claim))),
            Value::Array(names) => names,
            name => std::slice::from_ref(name),
        };
        if named
            .iter()
            .any(|name| self.accepted.iter().any(|accepted| name == accepted))
        {
            return Ok(());
        }

        let accepted = self.accepted.join(" or ");
        Err(denied(format!("the token's audience is not {accepted}")))
    }
}

/// What happens to a token if the issuer's keys are due for a download, and that fails.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnOutage {
    Refuse,
    UseKnownKeys,
}

/// An OpenID Connect provider.
pub struct Oidc {
    options: OidcOptions,
    algorithms: Vec<Algorithm>,
    issuer: Issuer,
}

impl Oidc {
    /// Checks the options without connecting. An error has the setting and the rule that it breaks.
    pub fn new(options: OidcOptions) -> Result<Oidc, (&'static str, String)> {
        signatures::install();

        let Some(algorithms) = parse_algorithms(&options.algorithms) else {
            let rule =
                "must be among RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA";
            return Err(("oidc.algorithms", rule.into()));
        };
        if options.audience.is_empty() {
            return Err((
                "oidc.audience",
                "must name the aud claim of tokens for this broker".into(),
            ));
        }

        Ok(Oidc {
            issuer: Issuer::new(&options)?,
            algorithms,
            options,
        })
    }

    /// Returns the claims of a token that the issuer has signed for `audience`.
    fn claims(
        &self,
        token: &str,
        audience: Audience<'_>,
        arrived: Instant,
        on_outage: OnOutage,
    ) -> Result<Value, Error> {
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| denied("the token is malformed or unsigned"))?;
        if !self.algorithms.contains(&header.alg) {
            return Err(denied(format!(
                "the token's algorithm {:?} is not in oidc.algorithms",
                header.alg
            )));
        }
        if header.crit.is_some() {
            return Err(denied(
                "the token has critical extensions, which are not supported",
            ));
        }

        // An unknown key causes a download, because the issuer may have rotated its keys.
        let has_key = |published: &Published| published.keys_for(&header).next().is_some();
        let mut no_signer = denied("no key of the issuer has signed the token");
        let published = match self.issuer.published(arrived, has_key) {
            Err(error) if on_outage == OnOutage::UseKnownKeys => {
                // Without a key id, a wrong signature may be that of a new key.
                if header.kid.is_none() {
                    no_signer = error.clone();
                }

                let known = self.issuer.last_published();
                known.filter(|known| has_key(known)).ok_or(error)?
            }
            result => result?,
        };

        let mut rules = Validation::new(header.alg);
        rules.leeway = CLOCK_SKEW_S;
        rules.validate_nbf = true;
        rules.set_required_spec_claims(&["iss", "exp"]);
        rules.set_issuer(&[&published.metadata.issuer]);
        // The library knows only `aud`, so `Audience` does this check.
        rules.validate_aud = false;

        for key in published.keys_for(&header) {
            match jsonwebtoken::decode(token, key, &rules).map_err(|error| error.into_kind()) {
                Ok(token) => {
                    audience.check(&token.claims)?;
                    return Ok(token.claims);
                }
                // Another key may have signed the token.
                Err(TokenError::InvalidSignature) => {}
                Err(error) => return Err(denied(describe_token_error(error))),
            }
        }
        Err(no_signer)
    }

    fn check_token(
        &self,
        token: &str,
        arrived: Instant,
        on_outage: OnOutage,
    ) -> Result<Identity, Error> {
        let audience = Audience {
            claim: &self.options.audience_claim,
            accepted: &self.options.audience,
        };
        let claims = self.claims(token.trim(), audience, arrived, on_outage)?;
        self.identity(&claims)
    }

    /// Reads the user's name and groups from verified claims.
    fn identity(&self, claims: &Value) -> Result<Identity, Error> {
        let OidcOptions {
            name_claim,
            group_claims,
            ..
        } = &self.options;

        // The validation has allowed for clock skew, which must not apply to the expiry.
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let expires_s = match claims["exp"].as_f64() {
            Some(expires_s) if now_s < expires_s => expires_s,
            _ => return Err(denied("the token has expired")),
        };

        let Some(name) = claim(claims, name_claim).as_str() else {
            return Err(denied(format!(
                "the token lacks the claim {name_claim} (oidc.name_claim)"
            )));
        };
        let groups = group_claims
            .iter()
            .flat_map(|path| groups_in_claim(claims, path));

        Ok(Identity {
            name: name.into(),
            groups: groups.map(Into::into).collect(),
            expires_ms: Some((expires_s * 1e3) as i64),
        })
    }
}

/// Parses `oidc.algorithms`. Returns `None` if the list is empty, or has an unknown or symmetric
/// algorithm.
///
/// With a symmetric one, anybody could sign a token with the issuer's public key as the secret.
fn parse_algorithms(names: &[String]) -> Option<Vec<Algorithm>> {
    if names.is_empty() {
        return None;
    }

    let is_asymmetric =
        |algorithm: &Algorithm| !AlgorithmFamily::Hmac.algorithms().contains(algorithm);
    names
        .iter()
        .map(|name| name.parse().ok().filter(is_asymmetric))
        .collect()
}

fn describe_token_error(error: TokenError) -> String {
    match error {
        TokenError::ExpiredSignature => "the token has expired".into(),
        TokenError::ImmatureSignature => "the token is not valid yet".into(),
        TokenError::InvalidIssuer => "the token is not from oidc.issuer".into(),
        TokenError::MissingRequiredClaim(name) => format!("the token lacks the claim {name}"),
        _ => "the token is malformed".into(),
    }
}

/// Returns the groups in one claim: an array of names, OAuth scopes separated by spaces, or a
/// single name.
fn groups_in_claim<'a>(claims: &'a Value, path: &str) -> Vec<&'a str> {
    match claim(claims, path) {
        Value::Array(names) => names.iter().filter_map(Value::as_str).collect(),
        Value::String(scopes) if path == "scope" || path == "scp" => scopes.split(' ').collect(),
        other => Vec::from_iter(other.as_str()),
    }
}

/// Looks up a claim by a path with dots. A name in it may have dots itself, as `kubernetes.io` and
/// URLs do.
fn claim<'a>(claims: &'a Value, path: &str) -> &'a Value {
    if let Some(value) = claims.get(path) {
        return value;
    }

    for (dot, _) in path.match_indices('.') {
        if let Some(object) = claims.get(&path[..dot]) {
            let value = claim(object, &path[dot + 1..]);
            if !value.is_null() {
                return value;
            }
        }
    }
    &Value::Null
}

impl IdentityProvider for Oidc {
    fn kind(&self) -> Provider {
        Provider::Oidc
    }

    fn verify(&self, _user: &str, token: &str, arrived: Instant) -> Result<Identity, Error> {
        self.check_token(token, arrived, OnOutage::Refuse)
    }

    fn verify_renewal(
        &self,
        _user: &str,
        token: &str,
        arrived: Instant,
    ) -> Result<Identity, Error> {
        self.check_token(token, arrived, OnOutage::UseKnownKeys)
    }

    fn browser_login(self: Arc<Self>) -> Option<Arc<dyn BrowserLogin>> {
        if self.options.client_id.is_empty() {
            return None;
        }
        Some(Arc::new(browser::CodeFlow { oidc: self }))
    }
}
