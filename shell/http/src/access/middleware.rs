//! The checks that run as layers of a router.

use super::{Credentials, Target, browser, channel, guard};
use crate::api::Shared;
use crate::nodes::FromNode;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

const CHALLENGES: [&str; 2] = [
    r#"Basic realm="Packhorse", charset="UTF-8""#,
    r#"Bearer realm="Packhorse""#,
];

/// Refuses the requests of foreign web pages, and lets a browser ask for a missing login.
pub(crate) async fn check_browser(State(app): Shared, request: Request, next: Next) -> Response {
    if let Err(problem) = browser::check(&app.node.access(), request.headers()) {
        return problem.into_response();
    }

    let channel = channel(request.extensions());
    let mut response = next.run(request).await;

    // A challenge makes a browser ask for the password, so there is none where it must not be sent.
    if response.status() == StatusCode::UNAUTHORIZED && app.node.access().admits_secrets(&channel) {
        for challenge in CHALLENGES {
            let challenge = HeaderValue::from_static(challenge);
            response
                .headers_mut()
                .append(header::WWW_AUTHENTICATE, challenge);
        }
    }
    response
}

/// Applies the [`guard`] to a request that is for no route of the service, such as one to
/// RabbitMQ's API. Its handler finds the caller among the request's extensions.
pub(crate) async fn guard_request(State(app): Shared, request: Request, next: Next) -> Response {
    let (mut head, body) = request.into_parts();
    let route = head.extensions.get::<MatchedPath>().cloned();
    let target = Target {
        method: head.method.clone(),
        uri: head.uri.clone(),
        route: route.as_ref().map(MatchedPath::as_str),
        account: None,
        channel: channel(&head.extensions),
        is_forwarded: head.extensions.get::<FromNode>().is_some(),
    };
    let credentials = Credentials::of(&mut head);

    let output = guard(&app, target, credentials, body, |caller, body| {
        if let Some(caller) = caller {
            head.extensions.insert(caller);
        }
        Box::pin(async move { next.run(Request::from_parts(head, body)).await.into() })
    });
    output.await.into_response()
}
