//! Blocked producers. The shard of a queue knows them, and the shard of their connection knows who
//! they are.

use crate::api::{App, refusal};
use crate::problem::Problem;
use packhorse_api::clients::BlockedState;
use packhorse_api::status::BlockedProducers;
use packhorse_broker::{Blocked, ClientId, Command, Reply};
use packhorse_model::{SortedMap, SortedSet, sort_by_key};

/// Maximum causes in the status, and maximum connections that it names for each.
const MAX_CAUSES: usize = 100;
const MAX_CONNECTIONS: usize = 10;

/// The address that each blocked link waits for, or `None` for the disk.
pub(super) struct BlockedLinks(SortedSet<(ClientId, Option<String>)>);

impl BlockedLinks {
    pub(super) async fn fetch(app: &App) -> Result<BlockedLinks, Problem> {
        let mut all = SortedSet::new();
        for reply in app.gateway.ask_each(Command::Blocked).await? {
            let Reply::Blocked(causes) = reply else {
                return Err(refusal(reply));
            };
            for cause in &causes {
                let links = cause.links.iter();
                all.extend(links.map(|link| (*link, cause.address.clone())));
            }
        }
        Ok(BlockedLinks(all))
    }

    /// Returns the state of a link, or of all links of a connection.
    pub(super) fn state(&self, id: ClientId) -> BlockedState {
        let is_connection = id.number == 0;
        let belongs =
            |link: ClientId| link == id || (is_connection && link.connection == id.connection);
        let causes = self
            .0
            .range((id, None)..)
            .take_while(|(link, _)| belongs(*link))
            .map(|(_, address)| address);
        BlockedState {
            blocked: causes.clone().next().is_some(),
            blocked_by: causes.flatten().cloned().collect(),
        }
    }
}

/// Merges the reports of all shards. The cause with the most producers comes first.
pub(crate) fn blocked_producers(reports: &[Blocked]) -> Vec<BlockedProducers> {
    let mut by_address = SortedMap::<_, Vec<_>>::new();
    for report in reports.iter() {
        by_address
            .entry(&report.address)
            .or_default()
            .extend(&report.links);
    }

    let summary = |(address, links): (&Option<String>, Vec<&ClientId>)| {
        let connections: SortedSet<_> = links.iter().map(|link| link.connection).collect();
        let connections = connections
            .iter()
            .take(MAX_CONNECTIONS)
            .map(u64::to_string)
            .collect();
        BlockedProducers {
            address: address.clone(),
            producers: links.len() as u64,
            connections,
        }
    };

    let mut all: Vec<_> = by_address.into_iter().map(summary).collect();
    sort_by_key(&mut all, |cause| std::cmp::Reverse(cause.producers));
    all.truncate(MAX_CAUSES);
    all
}
