//! One request to RabbitMQ's API, and the calls to the management service that it makes as its
//! user.

use super::Server;
use super::definitions::ROUTES;
use crate::access::Caller;
use crate::api::App;
use crate::arguments::BODY_BYTES;
use crate::json_size;
use crate::problem::Problem;
use crate::request::Parameters;
use crate::service::{self, Client};
use crate::upload;
use axum::extract::{MatchedPath, Request};
use axum::http::StatusCode;
use packhorse_access::Role;
use packhorse_api::{Page, Response};
use packhorse_model::{FullName, Host, host_prefix};
use serde_json::{Map, Value};
use std::sync::Arc;

pub(super) struct Call {
    pub(super) server: Arc<Server>,
    pub(super) caller: Caller,
    pub(super) query: Parameters,
    pub(super) body: Value,
    /// Held while a document of definitions is in memory.
    _translation: Option<tokio::sync::OwnedMutexGuard<()>>,
    /// The header `X-Reason`.
    pub(super) reason: Option<String>,
    /// Acts as the caller.
    pub(super) client: Client,
}

fn require_admin(app: &App, caller: &Caller) -> Result<(), Problem> {
    if app.node.access().role(caller.principal()) == Some(Role::Admin) {
        return Ok(());
    }

    let name = caller.principal().name();
    let detail = format!("this request needs the role admin, which user {name:?} lacks");
    Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail))
}

/// Reads the value of a limit. A negative one means that there is none.
pub(super) fn read_limit(name: &str, value: &Value) -> Result<Option<u32>, Problem> {
    let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
    match number {
        Some(..0) => Ok(None),
        Some(number) if let Ok(limit) = u32::try_from(number) => Ok(Some(limit)),
        _ => {
            let detail = format!(
                "{name} = {value}: must be a whole number up to {}",
                u32::MAX
            );
            Err(Problem::bad("invalid-argument", detail))
        }
    }
}

impl Call {
    pub(super) async fn read(server: Arc<Server>, request: Request) -> Result<Call, Problem> {
        let (mut head, body) = request.into_parts();
        let caller: Caller = head.extensions.remove().expect("the guard has run");
        let peer = head.extensions.remove().expect("the guard has run");
        let client = server.service.client(peer, caller.principal().clone());

        // Only an administrator may make the broker hold a large document.
        let route = head.extensions.get::<MatchedPath>();
        let is_document = route.is_some_and(|route| ROUTES.contains(&route.as_str()));
        let mut permit = None;
        let bytes = if is_document && !head.method.is_safe() {
            require_admin(&server.app, &caller)?;
            permit = Some(server.app.node.translation.clone().lock_owned().await);
            upload::read(&server.app, body, crate::definitions::MAX_BYTES)
                .await?
                .0
        } else {
            upload::read_limited(body, BODY_BYTES).await?
        };

        let document = upload::decode(&bytes).map_err(|why| Problem::bad("invalid-body", why))?;
        let body = match document.as_bytes().trim_ascii() {
            [] => Map::new(),
            [b'-', b'-', ..] => {
                let detail =
                    "multipart/form-data is not supported; send the JSON itself as the body";
                return Err(Problem::bad("invalid-body", detail));
            }
            text => json_size::parse(text, json_size::DOCUMENT_BYTES).map_err(|error| {
                let detail = format!("the body is not a JSON object: {error}");
                Problem::bad("invalid-body", detail)
            })?,
        };

        let reason = head
            .headers
            .get("x-reason")
            .and_then(|text| text.to_str().ok())
            .map(String::from);
        Ok(Call {
            server,
            caller,
            query: Parameters::of(&head.uri),
            body: body.into(),
            _translation: permit,
            reason,
            client,
        })
    }

    pub(super) fn app(&self) -> &App {
        &self.server.app
    }

    pub(super) fn role(&self) -> Option<Role> {
        self.app().node.access().role(self.caller.principal())
    }

    /// Refuses other roles early, for a request that works before it calls the service.
    pub(super) fn require_admin(&self) -> Result<(), Problem> {
        require_admin(self.app(), &self.caller)
    }

    /// Returns whether the user may see the exchanges and bindings of the host with this prefix.
    pub(super) fn may_inspect(&self, prefix: &str) -> bool {
        let access = self.app().node.access();
        matches!(self.role(), Some(Role::Viewer | Role::Admin))
            || access.may_inspect_host(self.caller.principal(), prefix)
    }

    /// Reads the body of a request that sets a limit.
    pub(super) fn limit(&self) -> Result<Option<u32>, Problem> {
        read_limit("value", &self.body["value"])
    }

    /// Reads a field of the body, which RabbitMQ also accepts in quotes.
    pub(super) fn flag(&self, field: &str, default: bool) -> Result<bool, Problem> {
        let value = &self.body[field];
        if value.is_null() {
            return Ok(default);
        }

        let given = value.as_bool().or_else(|| value.as_str()?.parse().ok());
        given.ok_or_else(|| {
            let detail = format!("{field} = {value}: must be true or false");
            Problem::bad("invalid-argument", detail)
        })
    }

    pub(super) fn arguments(&self) -> Map<String, Value> {
        self.body["arguments"]
            .as_object()
            .cloned()
            .unwrap_or_default()
    }

    /// Returns the full name for a name in a virtual host, which must exist and be open to the
    /// user.
    pub(super) async fn qualify(&self, host: &str, name: &str) -> Result<String, Problem> {
        let prefix = host_prefix(host);
        let full = Host::of(&prefix).qualify(name);
        crate::vhosts::check_visible(self.app(), &self.caller, &prefix)?;
        if !FullName::parse(&full).is_in(&prefix) || !self.has_vhost(host).await? {
            let detail = format!("there is no virtual host {host:?} with the name {name:?}");
            return Err(Problem::not_found("vhost-not-found", detail));
        }
        Ok(full)
    }

    async fn has_vhost(&self, name: &str) -> Result<bool, Problem> {
        let hosts = crate::vhosts::all(self.app()).await?;
        Ok(hosts.iter().any(|host| host.name == name))
    }

    /// Returns the prefix of the virtual host that a list is limited to.
    pub(super) async fn scope(&self, host: Option<&str>) -> Result<Option<String>, Problem> {
        match host {
            Some(host) => Ok(Some(self.qualify(host, "").await?)),
            None => Ok(None),
        }
    }

    /// Runs a request. In a cluster, the statistics of the result cover all nodes.
    pub(super) async fn get<T: Response + 'static>(
        &self,
        request: service::Request<T>,
    ) -> Result<T, Problem> {
        Ok(self.client.call(request).await?.body)
    }

    /// Gets the pages of a list that may have names with `prefix`.
    pub(super) async fn list<P: Page + 'static>(
        &self,
        request: service::Request<P>,
        prefix: &str,
    ) -> Result<Vec<P::Item>, Problem> {
        let mut items = Vec::new();
        let mut next = Some(prefix.to_owned());
        while let Some(after) = next
            && after.starts_with(prefix)
        {
            let request = request.clone().largest_pages().query("after", &after);
            let page = self.get(request).await?;
            next = page.next().map(String::from);
            items.extend(page.into_items());
        }
        Ok(items)
    }
}
