//! Verifies the tokens of an OpenID Connect provider, and reads a user from their claims.

mod browser;
mod issuer;
mod signatures;

use crate::{SecretSource, denied};
use issuer::Issuer;
use jsonwebtoken::errors::ErrorKind as Flaw;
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
    pub audience: Vec<String>,
    pub algorithms: Vec<String>,
    pub key_cache: Duration,
    pub name_claim: String,
    pub group_claims: Vec<String>,
    pub client_id: String,
    pub client_secret: SecretSource,
    pub scopes: Vec<String>,
    pub redirect_url: String,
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
        let asymmetric = |name: &String| {
            name.parse()
                .ok()
                .filter(|known| !AlgorithmFamily::Hmac.algorithms().contains(known))
        };
        let algorithms: Option<Vec<Algorithm>> =
            options.algorithms.iter().map(asymmetric).collect();
        let rule = "must be among RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA";
        let algorithms = algorithms
            .filter(|all| !all.is_empty())
            .ok_or(("oidc.algorithms", rule.into()))?;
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

    /// Returns the claims of a token that the issuer has signed for one of `audience`.
    fn claims(&self, token: &str, audience: &[String], arrived: Instant) -> Result<Value, Error> {
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| denied("the token is malformed or unsigned"))?;
        if !self.algorithms.contains(&header.alg) {
            return Err(denied(format!(
                "the token's algorithm {:?} is not in oidc.algorithms",
                header.alg
            )));
        } else if header.crit.is_some() {
            return Err(denied(
                "the token has critical extensions, which are not supported",
            ));
        }
        let published = self.issuer.published(arrived, |published| {
            published.keys_for(&header).next().is_some()
        })?;
        let mut rules = Validation::new(header.alg);
        (rules.leeway, rules.validate_nbf) = (CLOCK_SKEW_S, true);
        rules.set_required_spec_claims(&["iss", "aud", "exp"]);
        rules.set_issuer(&[&published.metadata.issuer]);
        rules.set_audience(audience);
        for key in published.keys_for(&header) {
            return Err(denied(
                match jsonwebtoken::decode(token, key, &rules).map_err(|error| error.into_kind()) {
                    Ok(token) => return Ok(token.claims),
                    Err(Flaw::InvalidSignature) => continue,
                    Err(Flaw::ExpiredSignature) => "the token has expired".into(),
                    Err(Flaw::ImmatureSignature) => "the token is not valid yet".into(),
                    Err(Flaw::InvalidIssuer) => "the token is not from oidc.issuer".into(),
                    Err(Flaw::InvalidAudience) => {
                        format!("the token's audience is not {}", audience.join(" or "))
                    }
                    Err(Flaw::MissingRequiredClaim(name)) => {
                        format!("the token lacks the claim {name}")
                    }
                    Err(_) => String::from("the token is malformed"),
                },
            ));
        }
        Err(denied("no key of the issuer has signed the token"))
    }

    fn identity(&self, claims: &Value) -> Result<Identity, Error> {
        let OidcOptions {
            name_claim,
            group_claims,
            ..
        } = &self.options;
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let expires_s = claims["exp"]
            .as_f64()
            .filter(|at| now_s < *at)
            .ok_or_else(|| denied("the token has expired"))?;
        let name = claim(claims, name_claim).as_str();
        let name = name.ok_or_else(|| {
            denied(format!(
                "the token lacks the claim {name_claim} (oidc.name_claim)"
            ))
        })?;
        let groups = group_claims
            .iter()
            .flat_map(|path| match claim(claims, path) {
                Value::Array(names) => names.iter().filter_map(Value::as_str).collect(),
                Value::String(scopes) if path == "scope" || path == "scp" => {
                    scopes.split(' ').collect()
                }
                other => Vec::from_iter(other.as_str()),
            });
        Ok(Identity {
            name: name.into(),
            groups: groups.map(Into::into).collect(),
            expires_ms: Some((expires_s * 1e3) as i64),
        })
    }
}

/// Looks up a claim by its name, which may be a URL, or else by a path with dots.
fn claim<'a>(claims: &'a Value, path: &str) -> &'a Value {
    claims
        .get(path)
        .unwrap_or_else(|| path.split('.').fold(claims, |object, name| &object[name]))
}

impl IdentityProvider for Oidc {
    fn kind(&self) -> Provider {
        Provider::Oidc
    }

    fn verify(&self, _user: &str, token: &str, arrived: Instant) -> Result<Identity, Error> {
        self.identity(&self.claims(token.trim(), &self.options.audience, arrived)?)
    }

    fn browser_login(self: Arc<Self>) -> Option<Arc<dyn BrowserLogin>> {
        (!self.options.client_id.is_empty()).then(|| Arc::new(browser::CodeFlow(self)) as _)
    }
}
