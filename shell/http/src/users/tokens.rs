//! `/api/v1/users/{user}/tokens`: bearer tokens, which act with their user's current rights.

use super::{Answer, Names, edit, edit_user, find, names};
use crate::access::Caller;
use crate::api::Parameters;
use crate::arguments::{Arguments, Body};
use crate::node::wall_ms;
use crate::problem::Problem;
use axum::Json;
use axum::extract::Query;
use axum::http::StatusCode;
use packhorse_access::{ErrorKind, Token as StoredToken};
use packhorse_api::users::{NewToken, TokenArguments, TokenList, User};

impl Arguments for TokenArguments {
    const RULES: &[(&str, &str)] =
        &[("name", "a string"), ("ttl_ms", "a positive whole number of milliseconds, or a duration such as 90d")];
}

/// List the tokens of a user
#[utoipa::path(
    get, path = "/api/v1/users/{user}/tokens",
    params(("user" = String, Path, description = "User name")),
    responses((status = 200, body = TokenList, description = "The tokens, without their secrets"))
)]
pub(crate) async fn list_tokens(caller: Caller, path: Names<String>, Query(query): Parameters) -> Answer<TokenList> {
    Ok(Json(TokenList { tokens: find(&caller, &names(path, &query, &[])?)?.tokens }))
}

/// Create a token
#[utoipa::path(
    post, path = "/api/v1/users/{user}/tokens",
    params(("user" = String, Path, description = "User name")),
    request_body = TokenArguments,
    responses((status = 201, body = NewToken, description = "The token is durable"))
)]
pub(crate) async fn create_token(
    caller: Caller,
    path: Names<String>,
    Query(query): Parameters,
    body: Body,
) -> Result<(StatusCode, Json<NewToken>), Problem> {
    let (user, TokenArguments { name, ttl_ms }) = (names(path, &query, &[])?, TokenArguments::parse(body)?);
    if ttl_ms == Some(0) {
        let rule = TokenArguments::rule("ttl_ms").unwrap_or_default();
        return Err(Problem::bad("invalid-argument", format!("ttl_ms = 0: must be {rule}")));
    }
    let (token, now_ms) = (packhorse_auth::new_token(), wall_ms());
    let (digest @ [a, b, c, d, ..], expires_ms) =
        (StoredToken::digest(&token), ttl_ms.map(|ttl| now_ms.saturating_add_unsigned(ttl)));
    let name = name.unwrap_or_else(|| format!("token-{:08x}", u32::from_be_bytes([a, b, c, d])));
    caller.record_change(format!("create token {name:.255}"));
    edit(caller, move |users| {
        let user = users.get_mut(&user)?;
        user.tokens.retain(|_, token| token.expires_ms.is_none_or(|at| now_ms < at));
        user.add_token(&name, StoredToken { digest, expires_ms })?;
        Ok((StatusCode::CREATED, Json(NewToken { name, token, expires_ms })))
    })
    .await
}

/// Revoke a token
#[utoipa::path(
    delete, path = "/api/v1/users/{user}/tokens/{token}",
    params(
        ("user" = String, Path, description = "User name"),
        ("token" = String, Path, description = "Name of the token"),
    ),
    responses((status = 200, body = User, description = "The change is durable"))
)]
pub(crate) async fn revoke_token(
    caller: Caller,
    path: Names<(String, String)>,
    Query(query): Parameters,
) -> Answer<User> {
    let (name, token) = names(path, &query, &[])?;
    // The error omits the name, which may be the secret by mistake.
    let missing = || ErrorKind::NotFound.error("the user has no token of this name; see `packhorse token list`");
    edit_user(caller, name, move |user| user.tokens.remove(&token).map(drop).ok_or_else(missing)).await
}
