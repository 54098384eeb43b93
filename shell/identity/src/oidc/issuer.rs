//! Requests to the provider, and the metadata and keys that it publishes.

use super::OidcOptions;
use crate::{SecretSource, TIMEOUT, host, is_loopback, unavailable};
use jsonwebtoken::{DecodingKey, Header};
use packhorse_access::Error;
use packhorse_tls::rustls::ClientConfig;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use ureq::RequestBuilder;
use url::Url;

const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
const URL_RULE: &str = "must be an https:// URL, or http:// on loopback";
const MAX_RESPONSE_BYTES: u64 = 1 << 20;
/// Anybody can cause a download with an unknown key id, but no more often than this.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// The fields of the issuer's discovery document that the broker uses.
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

/// One of the issuer's public keys.
struct PublishedKey {
    key: DecodingKey,
    /// The JSON Web Key as published, which may restrict the key's use.
    jwk: Value,
}

impl PublishedKey {
    /// Returns `None` for a key that is malformed or of an unsupported type.
    fn parse(jwk: &Value) -> Option<PublishedKey> {
        let parsed = Deserialize::deserialize(jwk).ok()?;
        let key = DecodingKey::from_jwk(&parsed).ok()?;
        Some(PublishedKey {
            key,
            jwk: jwk.clone(),
        })
    }

    /// Returns whether this key may have signed a token with this header.
    fn fits(&self, header: &Header) -> bool {
        let PublishedKey { key, jwk } = self;
        key.family().algorithms().contains(&header.alg)
            && header.kid.as_ref().is_none_or(|id| jwk["kid"] == *id)
            && jwk.get("alg").is_none_or(|only| *only == json!(header.alg))
            && jwk.get("use").is_none_or(|purpose| purpose == "sig")
    }
}

/// The issuer's metadata and usable keys, from one download.
pub(super) struct Published {
    pub(super) metadata: Metadata,
    keys: Vec<PublishedKey>,
}

impl Published {
    /// Returns the keys that may have signed a token.
    pub(super) fn keys_for<'a>(
        &'a self,
        header: &'a Header,
    ) -> impl Iterator<Item = &'a DecodingKey> {
        self.keys
            .iter()
            .filter(|candidate| candidate.fits(header))
            .map(|candidate| &candidate.key)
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
    /// The latest download, successful or not.
    latest: Option<Download>,
    /// The latest download that succeeded, with its end. A failure does not replace it.
    keys: Option<(Instant, Arc<Published>)>,
}

/// The provider's HTTP endpoints, with a cache of what they publish.
pub(super) struct Issuer {
    url: String,
    /// `None` if the issuer is reached by plain HTTP on loopback.
    tls: Option<Arc<ClientConfig>>,
    discovery_token: Arc<SecretSource>,
    max_age: Duration,
    /// Held during a download, so that all who wait share its result.
    downloading: Mutex<()>,
    cache: Mutex<Cache>,
}

/// A panic ends only its login, and leaves nothing half changed under these locks.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Parses a URL that must be HTTPS, or HTTP on loopback.
pub(super) fn secure_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    match url.scheme() {
        "https" => Some(url),
        "http" if is_loopback(&url) => Some(url),
        _ => None,
    }
}

impl Issuer {
    pub(super) fn new(options: &OidcOptions) -> Result<Issuer, (&'static str, String)> {
        let url = options
            .issuer
            .trim()
            .trim_end_matches(DISCOVERY_PATH)
            .trim_end_matches('/');
        let Some(parsed) = secure_url(url) else {
            return Err(("oidc.issuer", URL_RULE.into()));
        };

        let tls = if parsed.scheme() == "https" {
            let config = options
                .tls
                .load()
                .map_err(|error| ("oidc.ca_file", error.to_string()))?;
            Some(config)
        } else {
            None
        };

        Ok(Issuer {
            url: url.into(),
            tls,
            discovery_token: Arc::clone(&options.discovery_token),
            max_age: options.key_cache,
            downloading: Mutex::default(),
            cache: Mutex::default(),
        })
    }

    /// Returns the cached keys if they are recent and `suffices` accepts them, or else a download
    /// that ended after `arrived`.
    pub(super) fn published(
        &self,
        arrived: Instant,
        suffices: impl Fn(&Published) -> bool,
    ) -> Result<Arc<Published>, Error> {
        let mut download_lock = None;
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

            // After taking the lock, look at the cache again: another thread may have downloaded in
            // the meantime.
            if download_lock.is_none() {
                download_lock = Some(lock(&self.downloading));
            } else {
                self.refresh(latest.map(|download| download.ended));
            }
        }
    }

    /// Returns the latest download that has succeeded, however old.
    pub(super) fn last_published(&self) -> Option<Arc<Published>> {
        let (_, published) = lock(&self.cache).keys.clone()?;
        Some(published)
    }

    /// Downloads into the cache, no sooner than [`MIN_INTERVAL`] after the previous download ended.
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

    /// Fetches the discovery document, and then the key set that it names.
    fn download(&self) -> Result<Published, Error> {
        let token = (self.discovery_token)().map_err(unavailable)?;
        let authorization = (!token.is_empty()).then(|| format!("Bearer {token}"));

        let url = format!("{}{DISCOVERY_PATH}", self.url);
        let document = self.request(&url, authorization.clone(), &[])?;
        let metadata = Metadata::deserialize(document)
            .map_err(|error| unavailable(format!("{url}: {error}")))?;
        if metadata.issuer.trim_end_matches('/') != self.url {
            return Err(unavailable(format!(
                "{url} names the issuer {:?}; correct oidc.issuer",
                metadata.issuer
            )));
        }

        // Kubernetes names its keys by another host than itself, and requires the token there too.
        let key_set = self.request(&metadata.jwks_uri, authorization, &[])?;
        // An error document with the status 200 must not count as the withdrawal of every key.
        let Some(listed) = key_set["keys"].as_array() else {
            return Err(unavailable(format!(
                "{}: the response has no list of keys",
                metadata.jwks_uri
            )));
        };

        Ok(Published {
            metadata,
            keys: listed.iter().filter_map(PublishedKey::parse).collect(),
        })
    }

    /// Requests a JSON document: with a GET if `form` is empty, and otherwise by posting `form`.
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
        let has_issuer_scheme = |url: &Url| (url.scheme() == "https") == self.tls.is_some();
        let url = secure_url(url)
            .filter(has_issuer_scheme)
            .ok_or("an endpoint must be a URL with the scheme of oidc.issuer")?;
        let agent = self.agent(&url)?;

        let mut response = if form.is_empty() {
            with_authorization(agent.get(url.as_str()), authorization).call()?
        } else {
            with_authorization(agent.post(url.as_str()), authorization).send_form(form.to_vec())?
        };

        let bytes = response
            .body_mut()
            .with_config()
            .limit(MAX_RESPONSE_BYTES)
            .read_to_vec()?;
        let body = serde_json::from_slice::<Value>(&bytes);

        let status = response.status();
        if !status.is_success() {
            let body = body.unwrap_or_default();
            let oauth_error = body["error"].as_str().unwrap_or_default();
            return Err(format!("status {status} {oauth_error:.100}").into());
        }
        Ok(body?)
    }

    /// Returns an HTTP client for `url` that uses no proxy and follows no redirect.
    fn agent(&self, url: &Url) -> Result<ureq::Agent, packhorse_tls::Error> {
        let config = ureq::Agent::config_builder()
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .timeout_global(Some(TIMEOUT))
            .accept("application/json, application/jwk-set+json")
            .build();
        let Some(tls) = &self.tls else {
            return Ok(config.new_agent());
        };

        let server_name = packhorse_tls::server_name(host(url))?;
        Ok(packhorse_https::agent(config, Arc::clone(tls), server_name))
    }
}

fn with_authorization<Body>(
    request: RequestBuilder<Body>,
    authorization: Option<String>,
) -> RequestBuilder<Body> {
    match &authorization {
        Some(value) => request.header("authorization", value),
        None => request,
    }
}
