//! Adds the bridges that run on other nodes to a report on bridges, by asking those nodes.

use super::calls::{Request, call};
use super::commands::no_bridge;
use super::placement::{self, Placement};
use packhorse_engine::command::{BridgeReport, LinkState, NetworkReply, Reply, Stall};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{Caller, MAX_CALL_BYTES, hex};
use packhorse_engine::options::BridgeProtocol;
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, SortedMap, SortedSet};

wire_struct! {
    struct Status {
        name: String,
        state: String,
        stall: Option<(String, String)>,
        protocol: Option<String>,
        peer_name: Option<String>,
        last_progress_ms: Option<u64>,
        counters: Vec<u64>,
    }
}

/// Returns the report's counters in their order on the wire.
fn counters(report: &mut BridgeReport) -> [&mut u64; 10] {
    let traffic = &mut report.traffic;
    [
        &mut report.connects_total,
        &mut traffic.lanes,
        &mut traffic.stalled,
        &mut traffic.backlog,
        &mut traffic.moving,
        &mut traffic.sent_total,
        &mut traffic.confirmed_total,
        &mut traffic.received_total,
        &mut traffic.refused_total,
        &mut traffic.reclaimed_total,
    ]
}

impl Status {
    fn of(mut report: BridgeReport) -> Status {
        Status {
            counters: counters(&mut report).map(|counter| *counter).into(),
            name: report.definition.name,
            state: report.state.as_str().into(),
            stall: report.stall.map(|stall| (stall.code.into(), stall.text)),
            protocol: report.protocol.map(|protocol| protocol.as_str().into()),
            peer_name: report.peer_name,
            last_progress_ms: report.traffic.last_progress_ms,
        }
    }

    fn fill(self, report: &mut BridgeReport) {
        let states = [
            LinkState::Handshaking,
            LinkState::Up,
            LinkState::Refused,
            LinkState::Disabled,
        ];
        report.state = states
            .into_iter()
            .find(|state| state.as_str() == self.state)
            .unwrap_or_default();

        // A stall's code is a static string, so the received one is looked up among the known
        // codes.
        report.stall = self.stall.map(|(code, text)| {
            let mut codes =
                Stall::REFUSALS
                    .into_iter()
                    .chain(["unreachable", "connection-lost", "closing"]);
            Stall::new(
                codes.find(|known| *known == code).unwrap_or("stalled"),
                text,
            )
        });

        report.protocol = self.protocol.as_deref().and_then(BridgeProtocol::parse);
        report.peer_name = self.peer_name;
        report.traffic.last_progress_ms = self.last_progress_ms;
        for (counter, value) in counters(report).into_iter().zip(self.counters) {
            *counter = value;
        }
    }
}

/// The commands that wait for other nodes, by id.
#[derive(Debug, Default)]
pub(super) struct RemoteBridges(SortedMap<u64, Listing>);

#[derive(Debug)]
struct Listing {
    /// The one bridge that was asked for, and whether it is new.
    only: Option<(String, bool)>,
    /// The reports by bridge name, each with the node to ask if the bridge does not run here.
    reports: SortedMap<String, (Option<BrokerId>, BridgeReport)>,
    awaited: SortedSet<BrokerId>,
}

/// Answers another node's request for this node's bridges. An answer that is too large is sent
/// empty.
pub(super) fn respond(cx: &mut Context, caller: Caller, reports: Vec<BridgeReport>) {
    let payload = Vec::from_iter(reports.into_iter().map(Status::of)).encode();
    cx.respond(
        caller,
        if payload.len() <= MAX_CALL_BYTES {
            payload
        } else {
            Vec::new()
        },
    );
}

impl RemoteBridges {
    /// Replies to command `id` with the `local` reports and those of other nodes, once these have
    /// answered.
    pub(super) fn reply(
        &mut self,
        cx: &mut Context,
        id: u64,
        only: Option<(String, bool)>,
        local: Vec<BridgeReport>,
    ) {
        let mut reports = SortedMap::from_iter(
            local
                .into_iter()
                .map(|report| (report.definition.name.clone(), (None, report))),
        );

        // Each remote bridge gets a placeholder, which stays if its node does not answer.
        for Placement { node, bridge, .. } in
            placement::list(cx, only.as_ref().map(|(name, _)| name.as_str()))
        {
            let name = node.map(|node| {
                cx.members
                    .others
                    .get(&node)
                    .map_or_else(|| hex(node), |member| member.name.clone())
            });
            let stall = Some(Stall::new(
                "node-unreachable",
                "the node that runs the bridge has not reported on it",
            ));
            let mut definition = bridge;
            definition.password = None;
            let unknown = BridgeReport {
                definition,
                stall,
                node: name,
                from_config: false,
                state: Default::default(),
                protocol: None,
                peer_name: None,
                connects_total: 0,
                traffic: Default::default(),
            };
            reports
                .entry(unknown.definition.name.clone())
                .or_insert((node, unknown));
        }

        let awaited = SortedSet::from_iter(reports.values().filter_map(|(node, _)| *node));
        for node in awaited.iter() {
            call(cx, *node, id, &Request::Bridges);
        }
        self.advance(
            cx,
            id,
            Listing {
                only,
                reports,
                awaited,
            },
        );
    }

    pub(super) fn on_response(
        &mut self,
        cx: &mut Context,
        id: u64,
        from: BrokerId,
        payload: &[u8],
    ) {
        let Some(mut listing) = self.0.remove(&id) else {
            return;
        };

        listing.awaited.remove(&from);
        for status in Vec::<Status>::decode(payload).unwrap_or_default() {
            if let Some((node, report)) = listing.reports.get_mut(&status.name)
                && *node == Some(from)
            {
                status.fill(report);
            }
        }
        self.advance(cx, id, listing);
    }

    /// Sends the reply if all nodes have answered, and otherwise keeps the listing.
    fn advance(&mut self, cx: &mut Context, id: u64, mut listing: Listing) {
        if !listing.awaited.is_empty() {
            self.0.insert(id, listing);
            return;
        }

        let reply = match listing.only {
            None => NetworkReply::Bridges(
                listing
                    .reports
                    .into_values()
                    .map(|(_, report)| report)
                    .collect(),
            ),
            Some((name, new)) => match listing.reports.remove(&name) {
                Some((_, report)) => NetworkReply::Bridge {
                    bridge: report.into(),
                    new,
                },
                None => return cx.outbox.reply(id, Reply::Refused(no_bridge(&name))),
            },
        };
        cx.outbox.reply(id, Reply::Network(reply));
    }
}
