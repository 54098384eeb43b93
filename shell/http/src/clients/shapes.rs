//! Turns the reports of shards into connections, sessions and links.

use super::Found;
use packhorse_api::clients::{Client, Connection, Link, Session};
use packhorse_broker::ConnectionReport;

fn client(connection: ConnectionReport) -> Client {
    Client {
        peer: connection.peer,
        user: connection.user,
        container: connection.container,
    }
}

pub(super) fn connection(Found { report, blocked }: Found) -> Connection {
    let connection = report.connection;
    Connection {
        id: report.id.to_string(),
        properties: connection.properties.iter().cloned().collect(),
        vhost: Some(connection.virtual_host.clone()),
        protocol: connection.protocol.into(),
        encrypted: connection.encrypted,
        age_ms: connection.age_ms,
        sessions: connection.sessions,
        published_total: connection.published_total,
        delivered_total: connection.delivered_total,
        client: client(connection),
        links: report.links,
        blocked,
    }
}

pub(super) fn session(Found { report, .. }: Found) -> Session {
    Session {
        id: report.id.to_string(),
        connection: report.id.connection.to_string(),
        client: client(report.connection),
        links: report.links,
    }
}

pub(super) fn link(Found { report, blocked }: Found) -> Link {
    let link = report.link.unwrap_or_default();
    Link {
        id: report.id.to_string(),
        connection: report.id.connection.to_string(),
        session: link.session.to_string(),
        client: client(report.connection),
        name: link.name,
        role: link.role.into(),
        address: link.address,
        queue: link.queue,
        selector: link.selector,
        credit: link.credit,
        unsettled: link.unsettled,
        auto_ack: link.auto_ack,
        prefetch: link.prefetch,
        blocked,
    }
}
