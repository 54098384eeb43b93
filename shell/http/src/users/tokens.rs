//! `/api/v1/users/{user}/tokens`: bearer tokens, which act with their user's current rights.

use super::{edit, edit_user, find, names};
use crate::api::{Answer, StatusAnswer};
use crate::arguments::{Arguments, Body};
use crate::node::wall_ms;
use crate::problem::Problem;
use crate::request::ApiRequest;
use axum::Json;
use axum::http::StatusCode;
use packhorse_access::{ErrorKind, Token as StoredToken};
use packhorse_api::users::{ChangedUser, NewToken, TokenArguments, TokenList};

impl Arguments for TokenArguments {
    const RULES: &[(&str, &str)] = &[
        ("name", "a string"),
        (
            "ttl_ms",
            "a positive whole number of milliseconds, or a duration such as 90d",
        ),
    ];
}

/// List the tokens of a user
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/users/{user}/tokens",
    params(("user" = String, Path, description = "User name")),
    responses((status = 200, body = TokenList, description = "The tokens, without their secrets"))
))]
pub(crate) async fn list_tokens(request: ApiRequest) -> Answer<TokenList> {
    Ok(Json(TokenList {
        tokens: find(&request)?.tokens,
    }))
}

/// Create a token
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/users/{user}/tokens",
    params(("user" = String, Path, description = "User name")),
    request_body = TokenArguments,
    responses((status = 201, body = NewToken, description = "The token is durable"))
))]
pub(crate) async fn create_token(request: ApiRequest, body: Body) -> StatusAnswer<NewToken> {
    let [user] = names(&request, &[])?;
    let TokenArguments { name, ttl_ms } = TokenArguments::parse(body)?;
    if ttl_ms == Some(0) {
        let rule = TokenArguments::rule("ttl_ms").unwrap_or_default();
        let detail = format!("ttl_ms = 0: must be {rule}");
        return Err(Problem::bad("invalid-argument", detail));
    }

    let token = packhorse_auth::new_token();
    let now_ms = wall_ms();
    let digest = StoredToken::digest(&token);
    let expires_ms = ttl_ms.map(|ttl| now_ms.saturating_add_unsigned(ttl));
    let name = name.unwrap_or_else(|| default_name(digest));
    request
        .caller
        .record_change(format!("create token {name:.255}"));

    edit(request.caller, move |users| {
        let user = users.get_mut(&user)?;
        user.tokens
            .retain(|_, token| token.expires_ms.is_none_or(|at| now_ms < at));
        user.add_token(&name, StoredToken { digest, expires_ms })?;
        Ok((
            StatusCode::CREATED,
            Json(NewToken {
                name,
                token,
                expires_ms,
            }),
        ))
    })
    .await
}

/// Names a token after the first four bytes of its digest.
fn default_name(digest: [u8; 32]) -> String {
    let [a, b, c, d, ..] = digest;
    format!("token-{:08x}", u32::from_be_bytes([a, b, c, d]))
}

/// Revoke a token
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/users/{user}/tokens/{token}",
    params(
        ("user" = String, Path, description = "User name"),
        ("token" = String, Path, description = "Name of the token"),
    ),
    responses((status = 200, body = ChangedUser, description = "The change is durable"))
))]
pub(crate) async fn revoke_token(request: ApiRequest) -> Answer<ChangedUser> {
    let [name, token] = names(&request, &[])?;
    // The error omits the name, which may be the secret by mistake.
    let missing = || {
        ErrorKind::NotFound.error("the user has no token of this name; see `packhorse token list`")
    };
    edit_user(request.caller, name, move |user| {
        user.tokens.remove(&token).map(drop).ok_or_else(missing)
    })
    .await
}
