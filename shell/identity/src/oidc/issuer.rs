//! Requests to the provider, and the metadata and keys that it publishes.

use super::OidcOptions;
use crate::{TIMEOUT, host, is_loopback, unavailable};
use jsonwebtoken::{DecodingKey, Header};
use packhorse_access::Error;
use packhorse_tls::rustls::ClientConfig;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use url::Url;

const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
const URL_RULE: &str = "must be an https:// URL, or http:// on loopback";
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
/// Anybody can cause a download with an unknown key id, but no more often than this.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
pub(super) struct Metadata {
    pub(super) issuer: String,
    jwks_uri: String,
    #[serde(default)]
    pub(super) authorization_endpoint: String,
    #[serde(default)]
    pub(super) token_endpoint: String,
    pub(super) userinfo_endpoint: Option<String>,
}

pub(super) struct Published {
    pub(super) metadata: Metadata,
    /// Each usable key with its JWK.
    keys: Vec<(DecodingKey, Value)>,
}

impl Published {
    /// Returns the keys that may have signed a token.
    pub(super) fn keys_for<'a>(
        &'a self,
        header: &'a Header,
    ) -> impl Iterator<Item = &'a DecodingKey> {
        let fits = |(key, jwk): &&(DecodingKey, Value)| {
            key.family().algorithms().contains(&header.alg)
                && header.kid.as_ref().is_none_or(|id| jwk["kid"] == *id)
                && jwk.get("alg").is_none_or(|only| *only == json!(header.alg))
                && jwk.get("use").is_none_or(|purpose| purpose == "sig")
        };
        self.keys.iter().filter(fits).map(|(key, _)| key)
    }
}

/// The outcome of a download.
#[derive(Clone)]
struct Download {
    ended: Instant,
    result: Result<Arc<Published>, Error>,
}

#[derive(Clone, Default)]
struct Cache {
    latest: Option<Download>,
    /// The latest download that succeeded, with its end. A failure does not replace it.
    keys: Option<(Instant, Arc<Published>)>,
}

pub(super) struct Issuer {
    url: String,
    tls: Option<Arc<ClientConfig>>,
    max_age: Duration,
    /// Held during a download, so that all who wait share its result.
    downloading: Mutex<()>,
    cache: Mutex<Cache>,
}

/// A panic ends only its login, and leaves nothing half changed under these locks.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn secure_url(text: &str) -> Option<Url> {
    Url::parse(text)
        .ok()
        .filter(|url| url.scheme() == "https" || url.scheme() == "http" && is_loopback(url))
}

impl Issuer {
    pub(super) fn new(options: &OidcOptions) -> Result<Issuer, (&'static str, String)> {
        let url = options
            .issuer
            .trim()
            .trim_end_matches(DISCOVERY_PATH)
            .trim_end_matches('/');
        let uses_tls = secure_url(url)
            .ok_or(("oidc.issuer", URL_RULE.into()))?
            .scheme()
            == "https";
        let tls = uses_tls
            .then(|| options.tls.load())
            .transpose()
            .map_err(|error| ("oidc.ca_file", error.to_string()))?;
        Ok(Issuer {
            url: url.into(),
            tls,
            max_age: options.key_cache,
            downloading: Mutex::default(),
            cache: Mutex::default(),
        })
    }

    /// Returns the cached keys if they are recent and `suffices` accepts them, or else a download that ended after `arrived`.
    pub(super) fn published(
        &self,
        arrived: Instant,
        suffices: impl Fn(&Published) -> bool,
    ) -> Result<Arc<Published>, Error> {
        let mut turn = None;
        loop {
            let Cache { latest, keys } = lock(&self.cache).clone();
            if let Some((ended, published)) = keys
                && ended.elapsed() < self.max_age
                && suffices(&published)
            {
                return Ok(published);
            }
            if let Some(download) = &latest
                && download.ended >= arrived
            {
                return download.result.clone();
            }

            if turn.is_none() {
                turn = Some(lock(&self.downloading));
            } else {
                self.refresh(latest.map(|download| download.ended));
            }
        }
    }

    fn refresh(&self, previous_end: Option<Instant>) {
        if let Some(ended) = previous_end {
            #[expect(
                clippy::disallowed_methods,
                reason = "paces requests, on a thread that only asks the provider"
            )]
            std::thread::sleep(MIN_INTERVAL.saturating_sub(ended.elapsed()));
        }

        let result = self.download().map(Arc::new);
        let ended = Instant::now();

        let mut cache = lock(&self.cache);
        if let Ok(published) = &result {
            cache.keys = Some((ended, Arc::clone(published)));
        }
        cache.latest = Some(Download { ended, result });
    }

    fn download(&self) -> Result<Published, Error> {
        let url = format!("{}{DISCOVERY_PATH}", self.url);
        let metadata = Metadata::deserialize(self.request(&url, None, &[])?);
        let metadata = metadata.map_err(|error| unavailable(format!("{url}: {error}")))?;
        if metadata.issuer.trim_end_matches('/') != self.url {
            return Err(unavailable(format!(
                "{url} names the issuer {:?}; correct oidc.issuer",
                metadata.issuer
            )));
        }
        let set = self.request(&metadata.jwks_uri, None, &[])?;
        // An error document with the status 200 must not count as the withdrawal of every key.
        let Some(listed) = set["keys"].as_array() else {
            return Err(unavailable(format!(
                "{}: the response has no list of keys",
                metadata.jwks_uri
            )));
        };

        let usable = |jwk: &Value| {
            Some((
                DecodingKey::from_jwk(&Deserialize::deserialize(jwk).ok()?).ok()?,
                jwk.clone(),
            ))
        };
        Ok(Published {
            metadata,
            keys: listed.iter().filter_map(usable).collect(),
        })
    }

    /// Gets a JSON document, or posts `form` for one unless that is empty.
    pub(super) fn request(
        &self,
        url: &str,
        authorization: Option<String>,
        form: &[(&str, &str)],
    ) -> Result<Value, Error> {
        self.exchange(url, authorization, form)
            .map_err(|error| unavailable(format!("{url}: {error}")))
    }

    fn exchange(
        &self,
        url: &str,
        authorization: Option<String>,
        form: &[(&str, &str)],
    ) -> Result<Value, Box<dyn std::error::Error>> {
        let parsed = secure_url(url).filter(|url| (url.scheme() == "https") == self.tls.is_some());
        let parsed = parsed.ok_or("an endpoint must be a URL with the scheme of oidc.issuer")?;
        let config = ureq::Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false);
        let config = config
            .timeout_global(Some(TIMEOUT))
            .accept("application/json")
            .build();
        let agent = match &self.tls {
            Some(tls) => packhorse_https::agent(
                config,
                Arc::clone(tls),
                packhorse_tls::server_name(host(&parsed))?,
            ),
            None => config.new_agent(),
        };
        let (url, login) = (parsed.as_str(), authorization.iter());
        let mut response = match form {
            [] => login
                .fold(agent.get(url), |request, value| {
                    request.header("authorization", value)
                })
                .call(),
            _ => login
                .fold(agent.post(url), |request, value| {
                    request.header("authorization", value)
                })
                .send_form(form.to_vec()),
        }?;
        let body = serde_json::from_slice::<Value>(
            &response
                .body_mut()
                .with_config()
                .limit(MAX_RESPONSE_BYTES)
                .read_to_vec()?,
        );
        if !response.status().is_success() {
            let body = body.unwrap_or_default();
            return Err(format!(
                "status {} {:.100}",
                response.status(),
                body["error"].as_str().unwrap_or_default()
            )
            .into());
        }
        Ok(body?)
    }
}
