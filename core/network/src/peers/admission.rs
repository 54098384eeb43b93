//! Keeps a broker out of a cluster while joining could remove messages or lock a user out.
//!
//! A broker that has served on its own offers its definitions, during the handshake, to a member,
//! which proposes them in one command. Only then does the joining broker follow the log. After a
//! conflict it closes the connection, and applies again later.

mod differences;
mod disputes;
pub(super) mod own_definitions;

pub(super) use disputes::CONFLICT;

use super::connection::Stage;
use super::frames::{Conflict, JoinFrame, Offer};
use super::handshake::protocol_error;
use super::proposals::Purpose;
use super::{Peers, node_flags};
use differences::Contribution;
use disputes::Dispute;
use packhorse_catalog::{Decision, Key, Kind, LogId, Mode, stable_hash};
use packhorse_engine::command::Stall;
use packhorse_engine::context::Context;
use packhorse_engine::mail::SessionRef;
use packhorse_lane::wire::Wire;
use packhorse_model::{BrokerId, SortedMap};

/// How many conflicts are reported at a time.
const MAX_CONFLICTS: usize = 1000;
/// A frame of offers ends with the one that takes it to this size.
const PAGE_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct Admission {
    pub(super) join_attempts: JoinAttempts,
    /// The joining brokers that this node has kept out.
    refused: SortedMap<BrokerId, Dispute>,
}

/// This broker's own attempts to join.
#[derive(Debug, Default)]
pub(super) struct JoinAttempts {
    sent: Option<SentApplication>,
    dispute: Dispute,
}

#[derive(Debug)]
struct SentApplication {
    session: SessionRef,
    log: LogId,
    /// The hash of the offers.
    digest: u64,
    is_admitted: bool,
}

/// What a joining broker has sent over one connection.
#[derive(Debug, Default)]
pub(super) struct ReceivedApplication {
    offers: Vec<Offer>,
    is_restored: bool,
    /// The offers are complete, and no command for them is in flight.
    awaits_judgment: bool,
}

impl JoinAttempts {
    pub(super) fn reset(&mut self) {
        *self = JoinAttempts::default();
    }

    fn offers(&self, cx: &Context) -> Vec<Offer> {
        let mut values = SortedMap::new();
        for (key, value) in own_definitions::collect(cx) {
            if key.kind == Kind::Queue {
                values
                    .entry(Key::new(Kind::DeclaredQueue, &key.name))
                    .or_insert(None);
            }
            values.insert(key, Some(value));
        }

        // An operator has accepted these policies of the cluster, which this broker may lack.
        for key in self.dispute.conceded.iter() {
            if key.kind == Kind::Policy {
                values.entry(key.clone()).or_insert(None);
            }
        }

        let offer = |(key, value)| Offer {
            gives_way: self.dispute.conceded.contains(&key),
            key,
            value,
        };
        values.into_iter().map(offer).collect()
    }
}

fn send_offers(cx: &mut Context, session: SessionRef, offers: Vec<Offer>) {
    let mut page = Vec::new();
    let mut bytes = 0;
    for offer in offers {
        bytes += offer.encode().len();
        page.push(offer);
        if bytes >= PAGE_BYTES {
            JoinFrame::Offers(std::mem::take(&mut page)).send(cx, session);
            bytes = 0;
        }
    }
    JoinFrame::Offers(page).send(cx, session);
}

fn contribution(cx: &Context, node: BrokerId, name: &str, is_restored: bool) -> Contribution {
    let was_member = cx.catalog.state().node(node).is_some();
    let replaces_member = cx
        .members
        .others
        .iter()
        .any(|(other, member)| *other != node && member.name == name && member.path.is_none());

    let replaces_abandoned = cx
        .catalog
        .get(Kind::Node, &node_flags::abandoned(name))
        .is_some();

    if was_member && is_restored {
        Contribution::Nothing
    } else if was_member {
        Contribution::AllButUsers
    } else if replaces_member || replaces_abandoned {
        Contribution::Replacement
    } else {
        Contribution::All
    }
}

impl Peers {
    /// Records whether a broker that has never been in a log has definitions of its
    /// own. The plain queues that clients have used while it waited to join do not count.
    pub(super) fn note_own_definitions(&mut self, cx: &mut Context) {
        // The nodes of a database share their definitions without meeting.
        let is_node_of_database = cx.network.shares_database
            && (!self.join.is_first_run || self.known.values().any(|peer| peer.cluster.is_some()));
        if cx.catalog.state().log_id() != 0 || cx.mode() == Mode::Upgrading || is_node_of_database {
            return;
        }

        let has_waited = self.node_flags.has(node_flags::NEW);
        let has_definitions = own_definitions::collect(cx)
            .iter()
            .filter(|(key, _)| key.kind != Kind::User || !key.name.starts_with(':'))
            .any(|(key, value)| !has_waited || !own_definitions::is_plain(key, value));
        let flag = if has_definitions {
            node_flags::ALONE
        } else {
            node_flags::NEW
        };
        self.node_flags.insert(cx, flag);
    }

    /// Returns whether this broker has served alone, and its settings name a cluster to join.
    pub(super) fn is_joiner(&self, cx: &Context) -> bool {
        let Some(cluster) = &cx.network.cluster else {
            return false;
        };
        self.node_flags.has(node_flags::ALONE)
            && (cx.network.shares_database || !self.is_first_seed(cluster))
    }

    pub(super) fn on_join_frame(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
        payload: &[u8],
    ) -> Result<(), Stall> {
        let Some(connection) = self.connections.get_mut(&session) else {
            return Ok(());
        };
        let frame = JoinFrame::decode(payload)
            .map_err(|_| protocol_error("received a malformed handshake frame"))?;
        let sent = self
            .admission
            .join_attempts
            .sent
            .as_mut()
            .filter(|sent| sent.session == session);

        match (frame, sent) {
            (JoinFrame::Summary(summary), _) => connection.summary = Some(summary),
            // The joining broker has entered the log by way of another connection.
            _ if connection.stage != Stage::Comparing => {}
            (JoinFrame::Offers(offers), _) => connection.application.offers.extend(offers),
            (JoinFrame::Apply { is_restored }, _) => {
                connection.application.is_restored = is_restored;
                connection.application.awaits_judgment = true;
            }
            (JoinFrame::Admitted, Some(sent)) => sent.is_admitted = true,
            (JoinFrame::Conflicts(conflicts), Some(_)) => {
                return Err(self.stay_out(cx, session, conflicts));
            }
            (JoinFrame::Admitted | JoinFrame::Conflicts(_), None) => {}
        }
        Ok(())
    }

    /// Offers this broker's definitions to a member, and enters its log once it has taken them in.
    pub(super) fn apply(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
        member: BrokerId,
        log: LogId,
    ) {
        let join_attempts = &mut self.admission.join_attempts;
        join_attempts
            .sent
            .take_if(|sent| !self.connections.contains_key(&sent.session));
        if join_attempts
            .sent
            .as_ref()
            .is_some_and(|sent| sent.session != session || !sent.is_admitted)
        {
            return;
        }

        // Clients may have changed a definition since the last offers, which are then repeated.
        let offers = join_attempts.offers(cx);
        let digest = stable_hash(&offers.encode());
        if join_attempts
            .sent
            .as_ref()
            .is_none_or(|sent| sent.digest != digest || sent.log != log)
        {
            join_attempts.sent = Some(SentApplication {
                session,
                log,
                digest,
                is_admitted: false,
            });
            send_offers(cx, session, offers);
            let is_restored = self.was_restored();
            return JoinFrame::Apply { is_restored }.send(cx, session);
        }

        join_attempts.reset();
        if cx.network.shares_database {
            self.node_flags.remove(cx, node_flags::ALONE);
            cx.open_log(self.node_flags.has(node_flags::STALE_LOG));
        } else {
            self.founding.follow(cx, log, member);
        }
        own_definitions::claim_exclusive_queues(cx);
        self.wake();
    }

    /// Records the conflicts that a member has found, and returns the reason for closing.
    fn stay_out(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
        conflicts: Vec<Conflict>,
    ) -> Stall {
        // Without a log of its own, the broker could neither serve nor change what conflicts.
        if cx.catalog.state().log_id() == 0 || cx.network.shares_database {
            cx.set_mode(Mode::Alone);
        }

        let connection = &self.connections[&session];
        let dispute = &mut self.admission.join_attempts.dispute;
        if let Some(member) = connection.opened.member {
            dispute.others.insert(member, connection.node());
        }
        if conflicts != dispute.conflicts {
            for conflict in &conflicts {
                cx.outbox
                    .warn(format!("cannot join the cluster: {}", conflict.describe()));
            }
            dispute.conflicts = conflicts;
        }
        dispute.refusal()
    }

    /// Answers a complete application with its conflicts, or proposes its definitions.
    pub(super) fn judge_application(&mut self, cx: &mut Context, session: SessionRef) {
        let Some(connection) = self.connections.get_mut(&session) else {
            return;
        };
        let Some(node) = connection.opened.member else {
            return;
        };
        if !connection.application.awaits_judgment || !cx.is_current() {
            return;
        }

        let name = connection.node();
        let application = &mut connection.application;
        application.awaits_judgment = false;
        let contribution = contribution(cx, node, &name, application.is_restored);

        let refused = &mut self.admission.refused;
        refused.retain(|_, dispute| dispute.is_recent(cx));
        let dispute = refused.entry(node).or_default();
        match differences::compare(cx, &application.offers, contribution, &dispute.conceded) {
            // This needs no majority, which may depend on the joining broker itself.
            Ok(command) if command.operations.is_empty() => self.admit(cx, session),
            Ok(command) => self
                .proposals
                .propose(cx, command, Purpose::Admission(session)),
            Err(mut conflicts) => {
                application.offers.clear();
                conflicts.truncate(MAX_CONFLICTS);
                dispute.others.insert(node, name);
                dispute.conflicts.clone_from(&conflicts);
                dispute.compared_ms = cx.now.mono_ms();
                JoinFrame::Conflicts(conflicts).send(cx, session);
            }
        }
    }

    pub(super) fn on_admission_decided(
        &mut self,
        cx: &mut Context,
        session: SessionRef,
        decision: Decision,
    ) {
        let Some(connection) = self.connections.get_mut(&session) else {
            return;
        };
        match decision {
            Decision::Acknowledged { .. } => self.admit(cx, session),
            Decision::Rejected(_) => connection.application.awaits_judgment = true,
            Decision::Unavailable(why) => {
                self.close(cx, session, Stall::new("connection-lost", why.to_string()))
            }
        }
    }

    fn admit(&mut self, cx: &mut Context, session: SessionRef) {
        if let Some(connection) = self.connections.get_mut(&session)
            && let Some(node) = connection.opened.member
        {
            connection.application = ReceivedApplication::default();
            self.admission.refused.remove(&node);
            JoinFrame::Admitted.send(cx, session);
        }
    }
}
