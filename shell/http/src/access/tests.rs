//! The guard with peers and routes that a test on loopback cannot have.

use super::*;
use crate::service::router::dispatch;
use crate::{Gateway, Node};
use axum::extract::Request;
use axum::middleware::from_fn_with_state;
use axum::routing::any;
use packhorse_access::{Error, Policy, Token, Users};
use packhorse_auth::{Accounts, Checker, Replica, UserStore};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const LOCAL: &str = "127.0.0.1:1";
const REMOTE: &str = "192.0.2.1:1";

/// Holds one administrator, whose token is `secret`.
struct OneAdmin;

impl UserStore for OneAdmin {
    fn lock(&self) -> Result<Box<dyn std::any::Any>, Error> {
        unreachable!("no test changes a user")
    }

    fn load(&self) -> Result<Option<Users>, Error> {
        let mut users = Users::new([0; 32]);
        let admin = users.add("admin", 0)?;
        admin.role = Role::Admin;
        admin.add_token(
            "test",
            Token {
                digest: Token::digest("secret"),
                expires_ms: None,
            },
        )?;
        Ok(Some(users))
    }

    fn save(&self, _: &Users) -> Result<(), Error> {
        unreachable!("no test changes a user")
    }
}

fn request(peer: &str) -> axum::http::request::Builder {
    Request::get("/api/v1/status")
        .extension(Peer(peer.parse().unwrap()))
        .header("authorization", "Bearer secret")
}

/// Returns the problem's code, or `served`. Without a policy there are no users.
async fn answer(policy: Option<&Policy>, request: axum::http::request::Builder) -> String {
    let node = Arc::new(Node::new("test".into(), serde_json::Value::Null));
    if let Some(policy) = policy {
        node.set_users(
            Accounts::open(OneAdmin, policy.clone(), drop)
                .unwrap()
                .into(),
            Checker::start(Duration::ZERO).unwrap(),
        );
    }
    answer_of(node, request).await
}

async fn answer_of(node: Arc<Node>, request: axum::http::request::Builder) -> String {
    let app = Arc::new(App {
        gateway: Gateway::new(1, Duration::ZERO, |_, _, _| {}).into(),
        node,
    });
    let served = any(async || r#"{"code": "served"}"#);
    let router: axum::Router = axum::Router::new()
        .route("/api/v1/status", served.clone())
        .route("/new", served);
    let router = router
        .layer(from_fn_with_state(
            Arc::clone(&app),
            middleware::guard_request,
        ))
        .layer(from_fn_with_state(app, middleware::check_browser));
    let response = dispatch(router, request.body(String::new()).unwrap()).await;
    assert!(
        !response.headers().contains_key(header::WWW_AUTHENTICATE),
        "no case here may ask for a password"
    );

    let body = axum::body::to_bytes(response.into_body(), usize::MAX)
        .await
        .unwrap();
    serde_json::from_slice::<serde_json::Value>(&body).unwrap()["code"]
        .as_str()
        .unwrap()
        .into()
}

#[tokio::test]
async fn a_route_or_method_without_a_rule_is_denied_to_an_administrator() {
    let policy = Policy::default();
    assert_eq!(
        answer(Some(&policy), request(LOCAL).uri("/new")).await,
        "no-rule"
    );
    assert_eq!(
        answer(Some(&policy), request(LOCAL).method("PUT")).await,
        "method-not-allowed"
    );
}

#[tokio::test]
async fn a_login_from_the_network_needs_tls_or_a_setting() {
    let mut policy = Policy::default();
    assert_eq!(answer(None, request(REMOTE)).await, "tls-required");
    assert_eq!(answer(Some(&policy), request(REMOTE)).await, "tls-required");
    assert_eq!(
        answer(Some(&policy), request(REMOTE).extension(Encrypted)).await,
        "served"
    );
    policy.allow_plaintext = true;
    assert_eq!(answer(Some(&policy), request(REMOTE)).await, "served");
}

#[tokio::test]
async fn foreign_pages_are_refused_with_and_without_users() {
    let mut policy = Policy::default();
    policy
        .allowed_origins
        .push("https://console.example/".into());

    for (host, origin, without_users, with_users) in [
        ("localhost:1", "http://localhost:1", "served", "served"),
        (
            "localhost:1",
            "http://localhost:2",
            "origin-not-allowed",
            "origin-not-allowed",
        ),
        (
            "localhost:1",
            "null",
            "origin-not-allowed",
            "origin-not-allowed",
        ),
        (
            "localhost:1",
            "https://console.example",
            "origin-not-allowed",
            "served",
        ),
        (
            "broker.example",
            "https://broker.example",
            "host-not-allowed",
            "served",
        ),
    ] {
        for (policy, expected) in [(None, without_users), (Some(&policy), with_users)] {
            assert_eq!(
                answer(
                    policy,
                    request(LOCAL).header("host", host).header("origin", origin)
                )
                .await,
                expected
            );
        }
    }
}

/// Gets the administrator of [`OneAdmin`] after it was first read.
#[derive(Default)]
struct LateAdmin {
    was_read: AtomicBool,
}

impl UserStore for LateAdmin {
    fn lock(&self) -> Result<Box<dyn std::any::Any>, Error> {
        OneAdmin.lock()
    }

    fn load(&self) -> Result<Option<Users>, Error> {
        if self.was_read.swap(true, Ordering::Relaxed) {
            return OneAdmin.load();
        }
        Ok(Some(Users::new([0; 32])))
    }

    fn save(&self, users: &Users) -> Result<(), Error> {
        OneAdmin.save(users)
    }
}

/// A cluster that the node has not reached yet.
struct Unreached;

impl Replica for Unreached {
    fn is_shared(&self) -> bool {
        true
    }

    fn merge(&self, _: &mut dyn FnMut(Option<Users>)) -> Result<(), Error> {
        unreachable!("the shards do not run")
    }

    fn await_others(&self) -> Result<(), Error> {
        unreachable!("the shards do not run")
    }
}

fn starting_node() -> Arc<Node> {
    let node = Node::new("test".into(), serde_json::Value::Null);
    let accounts = Accounts::open(LateAdmin::default(), Policy::default(), drop).unwrap();
    node.set_users(accounts.into(), Checker::start(Duration::ZERO).unwrap());
    node.into()
}

#[tokio::test]
async fn a_starting_journal_node_calls_no_token_wrong() {
    for path in ["/api/v1/status", "/new"] {
        let node = starting_node();
        node.accounts().unwrap().set_replica(Arc::new(Unreached));
        assert_eq!(
            answer_of(node, request(LOCAL).uri(path)).await,
            "recovering"
        );
    }
}

#[tokio::test]
async fn a_starting_node_of_a_database_reads_the_users_again_before_it_refuses_a_token() {
    assert_eq!(answer_of(starting_node(), request(LOCAL)).await, "served");
}
