//! The authorization code flow with PKCE. State, nonce and verifier derive from the browser's
//! secret, so an unfinished login takes no memory here.

use super::issuer::{Metadata, secure_url};
use super::{Audience, Oidc, OnOutage};
use crate::{denied, unavailable};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use packhorse_access::{Error, Identity};
use packhorse_auth::BrowserLogin;
use ring::{digest, hmac};
use serde_json::Value;
use std::sync::Arc;
use std::time::Instant;
use url::form_urlencoded::byte_serialize;

pub(super) struct CodeFlow {
    pub(super) oidc: Arc<Oidc>,
}

/// Derives one of the flow's values from the browser's secret.
fn derive(secret: &str, purpose: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    URL_SAFE_NO_PAD.encode(hmac::sign(&key, purpose.as_bytes()))
}

/// Returns an HTTP `Authorization` value for the client. OAuth has both parts form-encoded first.
fn basic_authorization(client_id: &str, client_secret: &str) -> String {
    let parts =
        [client_id, client_secret].map(|part| String::from_iter(byte_serialize(part.as_bytes())));
    format!("Basic {}", STANDARD.encode(parts.join(":")))
}

impl CodeFlow {
    /// Returns `oidc.redirect_url`, or `callback` if that is not set.
    fn redirect_url<'a>(&'a self, callback: &'a str) -> &'a str {
        let configured = &self.oidc.options.redirect_url;
        if configured.is_empty() {
            callback
        } else {
            configured
        }
    }

    /// Returns the configured scopes, with `openid` first and only once.
    fn scope(&self) -> String {
        let mut scopes = String::from("openid");
        for scope in &self.oidc.options.scopes {
            if scope != "openid" {
                scopes.push(' ');
                scopes.push_str(scope);
            }
        }
        scopes
    }

    /// Exchanges an authorization code for tokens.
    fn request_tokens(
        &self,
        metadata: &Metadata,
        secret: &str,
        callback: &str,
        code: &str,
    ) -> Result<Value, Error> {
        let Oidc {
            options, issuer, ..
        } = &*self.oidc;
        let client_secret = (options.client_secret)().map_err(unavailable)?;

        let verifier = derive(secret, "verifier");
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", &verifier),
            ("redirect_uri", self.redirect_url(callback)),
        ];

        // A public client has no secret, and names itself in the form.
        let authorization = if client_secret.is_empty() {
            form.push(("client_id", &options.client_id));
            None
        } else {
            Some(basic_authorization(&options.client_id, &client_secret))
        };

        issuer.request(&metadata.token_endpoint, authorization, &form)
    }

    /// Returns the claims of the ID token among `tokens`, which must have been issued for this
    /// login.
    fn verify_id_token(&self, tokens: &Value, secret: &str) -> Result<Value, Error> {
        let client_id = &self.oidc.options.client_id;
        let id_token = tokens["id_token"]
            .as_str()
            .ok_or_else(|| denied("the provider returned no ID token"))?;
        let audience = Audience {
            claim: "aud",
            accepted: std::slice::from_ref(client_id),
        };
        let claims = self
            .oidc
            .claims(id_token, audience, Instant::now(), OnOutage::Refuse)?;

        // `azp` names the client that the token was issued to.
        if claims["nonce"] != derive(secret, "nonce")
            || claims.get("azp").is_some_and(|party| *party != *client_id)
        {
            return Err(denied("the ID token belongs to another login"));
        }
        Ok(claims)
    }

    /// Adds the claims that the UserInfo endpoint has and `claims` lacks, unless they are about
    /// another subject.
    fn add_user_info(
        &self,
        claims: &mut Value,
        url: &str,
        access_token: &str,
    ) -> Result<(), Error> {
        let authorization = format!("Bearer {access_token}");
        let user_info = self.oidc.issuer.request(url, Some(authorization), &[])?;
        if user_info["sub"] != claims["sub"] {
            return Ok(());
        }

        for (name, value) in user_info.as_object().into_iter().flatten() {
            if claims[name].is_null() {
                claims[name] = value.clone();
            }
        }
        Ok(())
    }
}

impl BrowserLogin for CodeFlow {
    fn begin(&self, secret: &str, callback: &str) -> Result<String, Error> {
        let published = self.oidc.issuer.published(Instant::now(), |_| true)?;
        let Some(mut url) = secure_url(&published.metadata.authorization_endpoint) else {
            return Err(unavailable(
                "the issuer has no secure authorization endpoint",
            ));
        };

        let verifier = derive(secret, "verifier");
        let challenge =
            URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, verifier.as_bytes()));

        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &self.oidc.options.client_id),
            ("redirect_uri", self.redirect_url(callback)),
            ("scope", &self.scope()),
            ("state", &derive(secret, "state")),
            ("nonce", &derive(secret, "nonce")),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        Ok(url.into())
    }

    fn finish(
        &self,
        secret: &str,
        callback: &str,
        state: &str,
        code: &str,
    ) -> Result<Identity, Error> {
        if secret.is_empty() || state != derive(secret, "state") {
            return Err(denied(
                "this login has expired, or was not begun in this browser",
            ));
        }

        let published = self.oidc.issuer.published(Instant::now(), |_| true)?;
        let tokens = self.request_tokens(&published.metadata, secret, callback, code)?;
        let mut claims = self.verify_id_token(&tokens, secret)?;

        // Many providers leave names and groups out of the ID token.
        let is_complete = self
            .oidc
            .identity(&claims)
            .is_ok_and(|identity| !identity.groups.is_empty());
        if !is_complete
            && let Some(url) = &published.metadata.userinfo_endpoint
            && let Some(access_token) = tokens["access_token"].as_str()
        {
            self.add_user_info(&mut claims, url, access_token)?;
        }

        self.oidc.identity(&claims)
    }
}
