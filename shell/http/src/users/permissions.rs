//! `/api/v1/permissions`.

use super::{edit_user, find, names, page, shapes};
use crate::api::Answer;
use crate::arguments::{Arguments, Body};
use crate::request::ApiRequest;
use axum::Json;
use packhorse_access::Rights;
use packhorse_api::users::{
    ChangedUser, GrantArguments, Permission, PermissionPage, UserPage, UserPermission,
};

fn by_user(page: UserPage) -> PermissionPage {
    let mut permissions = Vec::new();
    for user in page.users {
        for Permission { pattern, rights } in user.permissions {
            permissions.push(UserPermission {
                user: user.name.clone(),
                pattern,
                rights,
            });
        }
    }

    PermissionPage {
        permissions,
        next: page.next,
    }
}

impl Arguments for GrantArguments {
    const RULES: &[(&str, &str)] = &[("rights", r#"a list such as ["send", "receive"]"#)];
}

/// List permissions by user
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/permissions",
    params(
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Users per page; 100 by default"),
        ("after" = Option<String>, Query, description = "The `next` value of the previous page"),
    ),
    responses((status = 200, body = PermissionPage, description = "One page of permissions"))
))]
pub(crate) async fn list_permissions(request: ApiRequest) -> Answer<PermissionPage> {
    Ok(Json(by_user(page(&request)?)))
}

/// List the permissions of a user
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/permissions/{user}",
    params(("user" = String, Path, description = "User name")),
    responses((status = 200, body = PermissionPage, description = "All permissions of the user"))
))]
pub(crate) async fn get_permissions(request: ApiRequest) -> Answer<PermissionPage> {
    Ok(Json(by_user(UserPage {
        users: vec![find(&request)?],
        next: None,
    })))
}

/// Grant rights
///
/// Grants add up. The first one replaces the default permissions.
#[cfg_attr(test, utoipa::path(
    put, path = "/api/v1/permissions/{user}/{pattern}",
    params(
        ("user" = String, Path, description = "User name"),
        ("pattern" = String, Path, description = "Address pattern, percent-encoded"),
    ),
    request_body = GrantArguments,
    responses((status = 200, body = ChangedUser, description = "The change is durable"))
))]
pub(crate) async fn grant(request: ApiRequest, body: Body) -> Answer<ChangedUser> {
    let [name, pattern] = names(&request, &[])?;
    let rights: Rights = GrantArguments::parse(body)?.rights.join(",").parse()?;
    request.caller.record_change(format!("grant {rights}"));
    edit_user(request.caller, name, move |user| {
        for pattern in shapes::patterns(&pattern)? {
            user.grant(pattern, rights)?;
        }
        Ok(())
    })
    .await
}

/// Revoke rights
///
/// This ends the links and unprepared transactions that depend on the rights.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/permissions/{user}/{pattern}",
    params(
        ("user" = String, Path, description = "User name"),
        ("pattern" = String, Path, description = "The pattern of the grant, percent-encoded"),
        ("rights" = Option<String>, Query, description = "Comma-separated rights; all by default"),
    ),
    responses((status = 200, body = ChangedUser, description = "The change is durable"))
))]
pub(crate) async fn revoke(request: ApiRequest) -> Answer<ChangedUser> {
    let [name, pattern] = names(&request, &["rights"])?;
    let rights: Rights = request
        .query
        .get("rights")
        .map_or("all", String::as_str)
        .parse()?;
    request.caller.record_change(format!("revoke {rights}"));

    edit_user(request.caller, name, move |user| {
        for pattern in shapes::patterns(&pattern)? {
            user.revoke(&pattern, rights)?;
        }
        Ok(())
    })
    .await
}
