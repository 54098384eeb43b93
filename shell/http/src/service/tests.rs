//! Typed requests pass the same checks as requests from the network.

use super::*;
use crate::arguments::BODY_BYTES;
use crate::{Gateway, Node, routes};
use axum::http::StatusCode;
use packhorse_access::{Error, Policy, Role, Users};
use packhorse_auth::{Accounts, Checker, UserStore};
use serde_json::Value;

/// Holds one user for each role, named after the role.
struct OnePerRole;

impl UserStore for OnePerRole {
    fn lock(&self) -> Result<Box<dyn std::any::Any>, Error> {
        unreachable!("no test changes a user")
    }

    fn load(&self) -> Result<Option<Users>, Error> {
        let mut users = Users::new([0; 32]);
        users.add("admin", 1)?.role = Role::Admin;
        users.add("viewer", 2)?.role = Role::Viewer;
        users.add("user", 3)?.role = Role::User;
        Ok(Some(users))
    }

    fn save(&self, _: &Users) -> Result<(), Error> {
        unreachable!("no test changes a user")
    }
}

fn client(name: &str) -> Client {
    let node = Arc::new(Node::new("test".into(), Value::Null));
    let accounts = Accounts::open(OnePerRole, Policy::default(), drop).unwrap();
    node.set_users(accounts.into(), Checker::start(Duration::ZERO).unwrap());
    let user = node.access().principal(name).unwrap();

    let gateway = Gateway::new(1, Duration::ZERO, |_, _, _| {}).into();
    let service = Service::new(Arc::new(App { gateway, node }), Duration::from_secs(60));
    service.client(Peer("127.0.0.1:1".parse().unwrap()), user)
}

#[tokio::test]
async fn a_client_is_subject_to_the_access_rules() {
    let reply = client("admin").call(routes::list_users()).await.unwrap();
    assert_eq!(reply.body.users.len(), 3);

    for (user, request) in [
        ("viewer", routes::list_users().untyped()),
        ("viewer", routes::purge_queue("orders")),
        ("viewer", routes::create_token("viewer").untyped()),
        ("user", routes::get_user("admin").untyped()),
        ("user", routes::export_definitions()),
    ] {
        let problem = client(user).execute(request).await.unwrap_err();
        assert_eq!(problem.status, StatusCode::FORBIDDEN, "{}", problem.detail);
    }
}

#[tokio::test]
async fn a_user_may_read_only_its_own_account() {
    let own = client("user").call(routes::get_user("user")).await.unwrap();
    assert_eq!(own.body.name, "user");

    let other = client("user").execute(routes::get_user("viewer")).await;
    assert_eq!(other.unwrap_err().code, "forbidden");
}

#[tokio::test]
async fn a_client_is_subject_to_the_body_limit() {
    let body = Draft::empty().with(Field::setting("dead_letter"), "x".repeat(BODY_BYTES));
    let request = routes::put_queue("orders").draft(&body);

    let problem = client("admin").execute(request).await.unwrap_err();
    assert_eq!(problem.status, StatusCode::PAYLOAD_TOO_LARGE);
}

#[test]
fn a_name_or_value_cannot_change_the_route() {
    let request = routes::delete_queue("a/messages?b")
        .flag("force")
        .optional("who", "")
        .query("reason", "c&node=d");
    let invocation = request
        .into_invocation(Arc::new(App::without_shards()))
        .unwrap();

    assert_eq!(invocation.route().path, "/api/v1/queues/{name}");
    assert_eq!(invocation.name_at("{name}"), Some("a/messages?b"));
    assert_eq!(
        invocation.uri.to_string(),
        "/api/v1/queues/a%2Fmessages%3Fb?force&reason=c%26node%3Dd"
    );
}
