//! The authorization code flow with PKCE. State, nonce and verifier derive from the browser's secret, so an unfinished
//! login takes no memory here.

use super::Oidc;
use super::issuer::secure_url;
use crate::{denied, unavailable};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use packhorse_access::{Error, Identity};
use packhorse_auth::BrowserLogin;
use ring::{digest, hmac};
use std::sync::Arc;
use std::time::Instant;
use url::form_urlencoded::byte_serialize;

pub(super) struct CodeFlow(pub(super) Arc<Oidc>);

fn derive(secret: &str, purpose: &str) -> String {
    URL_SAFE_NO_PAD.encode(hmac::sign(
        &hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()),
        purpose.as_bytes(),
    ))
}

impl CodeFlow {
    fn redirect_url<'a>(&'a self, callback: &'a str) -> &'a str {
        Some(&*self.0.options.redirect_url)
            .filter(|url| !url.is_empty())
            .unwrap_or(callback)
    }
}

impl BrowserLogin for CodeFlow {
    fn begin(&self, secret: &str, callback: &str) -> Result<String, Error> {
        let Oidc {
            options, issuer, ..
        } = &*self.0;
        let url = secure_url(
            &issuer
                .published(Instant::now(), |_| true)?
                .metadata
                .authorization_endpoint,
        );
        let mut url =
            url.ok_or_else(|| unavailable("the issuer has no secure authorization endpoint"))?;
        let challenge = URL_SAFE_NO_PAD.encode(digest::digest(
            &digest::SHA256,
            derive(secret, "verifier").as_bytes(),
        ));
        let scopes = options.scopes.iter().filter(|scope| *scope != "openid");
        url.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", &options.client_id),
            ("redirect_uri", self.redirect_url(callback)),
            (
                "scope",
                &scopes.fold(String::from("openid"), |all, scope| all + " " + scope),
            ),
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
        let Oidc {
            options, issuer, ..
        } = &*self.0;
        let metadata = &issuer.published(Instant::now(), |_| true)?.metadata;
        let password = (options.client_secret)().map_err(unavailable)?;
        let login = [&options.client_id, &password]
            .map(|part| String::from_iter(byte_serialize(part.as_bytes())));
        let login =
            (!password.is_empty()).then(|| format!("Basic {}", STANDARD.encode(login.join(":"))));
        let verifier = derive(secret, "verifier");
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", &verifier),
        ];
        form.push(("redirect_uri", self.redirect_url(callback)));
        form.extend(
            login
                .is_none()
                .then_some(("client_id", &*options.client_id)),
        );
        let tokens = issuer.request(&metadata.token_endpoint, login, &form)?;

        let id_token = tokens["id_token"]
            .as_str()
            .ok_or_else(|| denied("the provider returned no ID token"))?;
        let mut claims = self.0.claims(
            id_token,
            std::slice::from_ref(&options.client_id),
            Instant::now(),
        )?;
        if claims["nonce"] != derive(secret, "nonce")
            || claims.get("azp").is_some_and(|id| *id != options.client_id)
        {
            return Err(denied("the ID token belongs to another login"));
        }
        // Many providers leave names and groups out of the ID token.
        if !self
            .0
            .identity(&claims)
            .is_ok_and(|identity| !identity.groups.is_empty())
            && let Some((url, token)) = metadata
                .userinfo_endpoint
                .as_ref()
                .zip(tokens["access_token"].as_str())
        {
            let more = issuer.request(url, Some(format!("Bearer {token}")), &[])?;
            for (name, value) in more
                .as_object()
                .filter(|_| more["sub"] == claims["sub"])
                .into_iter()
                .flatten()
            {
                if claims[name].is_null() {
                    claims[name] = value.clone();
                }
            }
        }
        self.0.identity(&claims)
    }
}
