//! Turns the reports of shards into connections, sessions and links.

use super::Found;
use packhorse_api::clients::{Client, Connection, Link, Session};
use packhorse_broker::{ClientReport, ConnectionReport, LinkReport};

fn client(
    ConnectionReport {
        peer,
        user,
        container,
        ..
    }: ConnectionReport,
) -> Client {
    Client {
        peer,
        user,
        container,
    }
}

pub(super) fn connection(
    (
        blocked,
        ClientReport {
            id,
            connection,
            links,
            ..
        },
    ): Found,
) -> Connection {
    let ConnectionReport {
        protocol,
        encrypted,
        age_ms,
        sessions,
        published_total,
        delivered_total,
        ..
    } = connection;
    Connection {
        id: id.to_string(),
        properties: connection.properties.iter().cloned().collect(),
        vhost: Some(connection.virtual_host.clone()),
        client: client(connection),
        protocol: protocol.into(),
        encrypted,
        age_ms,
        sessions,
        published_total,
        delivered_total,
        links,
        blocked,
    }
}

pub(super) fn session(
    (
        _,
        ClientReport {
            id,
            connection,
            links,
            ..
        },
    ): Found,
) -> Session {
    Session {
        id: id.to_string(),
        connection: id.connection.to_string(),
        client: client(connection),
        links,
    }
}

pub(super) fn link(
    (
        blocked,
        ClientReport {
            id,
            connection,
            link,
            ..
        },
    ): Found,
) -> Link {
    let LinkReport {
        session,
        name,
        role,
        address,
        queue,
        selector,
        credit,
        unsettled,
        ..
    } = link.unwrap_or_default();
    Link {
        id: id.to_string(),
        connection: id.connection.to_string(),
        session: session.to_string(),
        client: client(connection),
        name,
        role: role.into(),
        address,
        queue,
        selector,
        credit,
        unsettled,
        blocked,
    }
}
