//! Answers operators' commands about this shard's connections, sessions and links.

use super::connections::Connections;
use packhorse_engine::command::{ClientCommand, ClientFilter, ClientKind, ClientReport};
use packhorse_model::{ConnectionId, sort_by};
use packhorse_session::links::Broker;

pub(super) fn execute(
    connections: &mut Connections,
    broker: &mut Broker<'_>,
    command: ClientCommand,
) -> Vec<ClientReport> {
    match command {
        ClientCommand::List(kind, filter) => list(connections, broker, kind, &filter),
        ClientCommand::Close(kind, id, reason) => {
            let filter = ClientFilter {
                ids: vec![id],
                ..ClientFilter::default()
            };
            let found = list(connections, broker, kind, &filter);
            if let Some(frontend) = connections.by_id(ConnectionId(id.connection))
                && !found.is_empty()
            {
                frontend.dismiss(broker, kind, id.number, &reason);
            }
            found
        }
    }
}

fn list(
    connections: &Connections,
    broker: &Broker<'_>,
    kind: ClientKind,
    filter: &ClientFilter,
) -> Vec<ClientReport> {
    let mut ids: Vec<_> = match filter.connection {
        Some(id) => vec![ConnectionId(id)],
        None if filter.ids.is_empty() => connections.ids().collect(),
        None => filter
            .ids
            .iter()
            .map(|id| ConnectionId(id.connection))
            .collect(),
    };
    ids.retain(|id| filter.after.is_none_or(|after| id.0 >= after.connection));
    sort_by(&mut ids, ConnectionId::cmp);
    ids.dedup();

    let limit = filter.limit.unwrap_or(usize::MAX);
    let frontends = ids.into_iter().filter_map(|id| connections.get(id));
    frontends
        .flat_map(|frontend| frontend.inspect(broker, kind, filter, limit))
        .take(limit)
        .collect()
}
