//! Tells operators which queues wait for an unreachable home, lender or borrower.

use super::Role;
use crate::lanes::{Lanes, node_name};
use packhorse_engine::command::Alarm;
use packhorse_engine::context::Context;
use packhorse_engine::queues::{QueueSet, needs_home};
use packhorse_model::SortedMap;

const HOME: &str = "home-unreachable";
const LOAN: &str = "order-held";

impl Lanes {
    /// Returns one alarm for each reason and node.
    pub(in crate::lanes) fn custody_alarms(&self, cx: &Context, queues: &QueueSet) -> Vec<Alarm> {
        let mut waiting = SortedMap::new();
        for (id, station) in self
            .stations
            .iter()
            .filter(|_| cx.network.cluster.is_some())
        {
            let Some((custody, queue)) = station
                .custody
                .as_ref()
                .and_then(|it| Some((it, queues.get(*id)?)))
            else {
                continue;
            };
            let mut add = |code, node: Option<_>| {
                if node.is_none_or(|node| station.pairing_to_node(node).is_none()) {
                    waiting.entry((code, node)).or_insert((queue.name(), 0)).1 += 1;
                }
            };
            match custody.role {
                Role::Satellite { home, .. } => add(HOME, Some(home)),
                Role::Homeless if needs_home(cx, queue) => add(HOME, None),
                _ if queue.ready() == 0 => {}
                Role::Homeless => custody
                    .loans
                    .open()
                    .chain(custody.debts.lenders())
                    .for_each(|node| add(LOAN, Some(node))),
                Role::Home(_) | Role::Yielded => {
                    custody.loans.open().for_each(|node| add(LOAN, Some(node)))
                }
            }
        }
        let alarms = waiting.into_iter().map(|((code, node), (name, count))| {
            let others = if count > 1 {
                format!(" and of {} more", count - 1)
            } else {
                String::new()
            };
            let why = match node.map(|node| node_name(cx, node)) {
                Some(node) if code == HOME => {
                    format!("their home, node \"{node}\", is not connected")
                }
                Some(node) => {
                    format!("their order depends on node \"{node}\", which is not connected")
                }
                None => "a node that is needed to choose their home has not answered".into(),
            };
            let advice = "reconnect it, or run `packhorse cluster abandon-peer` if it is lost";
            Alarm {
                code,
                text: format!(
                    "messages of queue \"{name}\"{others} are held because {why}; {advice}"
                ),
            }
        });
        alarms.collect()
    }
}
