//! Browsers and temporary destinations in a cluster of three nodes, over all protocols.

mod browsing;
mod temporary;

use super::client::*;
use crate::world::{self, Mesh};
use packhorse_openwire::*;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

fn form(mesh: &mut Mesh) {
    [A, B, C]
        .into_iter()
        .for_each(|node| mesh.join(node, "main", "correct horse battery"));
    mesh.pass(5_000);
}

fn clusters(test: impl Fn(&mut Mesh)) {
    world::meshes(3, |mesh| {
        form(mesh);
        test(mesh);
    });
}

fn isolate(mesh: &mut Mesh, node: usize) {
    mesh.isolated.push(node);
    mesh.cut(node);
    mesh.run();
}

fn heal(mesh: &mut Mesh) {
    mesh.isolated.clear();
    mesh.pass(40_000);
}

/// Leaves A and C connected only by way of B.
fn break_link(mesh: &mut Mesh) {
    mesh.separated.push([A, C]);
    mesh.cut(C);
    mesh.pass(5_000);
}

fn amqp(mesh: &mut Mesh, node: usize, name: &str) -> world::C {
    let c = mesh[node].client(name);
    mesh.run();
    c
}

#[test]
fn what_a_closed_consumer_had_prefetched_reaches_its_successor_on_any_node_at_once() {
    clusters(|mesh| {
        let mut clients = [(A, "a"), (B, "b"), (C, "c")]
            .map(|(node, name)| Client::connect(mesh, node, name, None));
        clients[A].ok(mesh, message("q", 1));
        for node in [B, C, A, B] {
            clients[node].ok(mesh, consume("q", 10));
            assert_eq!(clients[node].events(mesh), "1", "node {node}");
            clients[node].ok(mesh, close_consumer(-1));
            mesh.pass(5);
        }
        mesh.pass(3_000);
    });
}

/// An OpenWire client whose calls let all nodes run.
struct Client {
    node: usize,
    jms: Jms,
}

impl Client {
    /// Logs in and consumes advisories, as activemq-client does.
    fn connect(mesh: &mut Mesh, node: usize, name: &'static str, user: Option<&str>) -> Client {
        let mut client = Client {
            node,
            jms: Jms::negotiated(&mut mesh[node], name),
        };
        let user_name = user.map(Into::into);
        let password = user.map(|_| Secret("secret".into()));

        client.ok(
            mesh,
            ConnectionInfo {
                user_name,
                password,
                ..login(name)
            },
        );
        client.ok(
            mesh,
            SessionInfo {
                session_id: SessionId {
                    connection_id: name.into(),
                    value: 1,
                },
            },
        );
        client.ok(
            mesh,
            ProducerInfo {
                producer_id: producer(1),
                ..ProducerInfo::default()
            },
        );

        let topics = "topic://ActiveMQ.Advisory.TempQueue,ActiveMQ.Advisory.TempTopic";
        client.ok(
            mesh,
            ConsumerInfo {
                consumer_id: ConsumerId {
                    session_id: -1,
                    ..consumer(1)
                },
                ..consume(topics, 1)
            },
        );

        client
    }

    fn request<'a>(&mut self, mesh: &mut Mesh, command: impl Into<Command<'a>>) -> i32 {
        self.jms.request(&mut mesh[self.node], command)
    }

    fn result(&mut self, mesh: &mut Mesh, id: i32) -> String {
        mesh.run();
        self.jms.result(&mut mesh[self.node], id).into()
    }

    fn call<'a>(&mut self, mesh: &mut Mesh, command: impl Into<Command<'a>>) -> String {
        let id = self.request(mesh, command);
        self.result(mesh, id)
    }

    #[track_caller]
    fn ok<'a>(&mut self, mesh: &mut Mesh, command: impl Into<Command<'a>>) {
        assert_eq!(self.call(mesh, command), OK, "{}", self.jms.error);
    }

    fn events(&mut self, mesh: &mut Mesh) -> String {
        mesh.run();
        self.jms.events(&mut mesh[self.node])
    }
}
