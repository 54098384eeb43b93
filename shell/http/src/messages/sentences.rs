//! Puts a cause into one sentence: what waits, why, and what would move it.

use super::rates;
use crate::clients::Links;
use packhorse_api::messages::Finding;
use packhorse_broker::{
    BridgeReport, Cause, ClientId, Diagnosis, Holder, LaneReport, Limit, LinkState, OnFull, View,
};
use packhorse_model::{DeadLetter, Sequence, TxnId};

/// A delivery or a transaction that has been open for this long counts as stuck.
pub(super) const STUCK_MS: u64 = 30_000;
/// Fewer recent settlements than this show no steady work.
const BRISK_MESSAGES: u64 = 5;

pub(super) const NO_ACTION: &str = "no action is needed";
const PROGRESSING: &str = "the consumers are working steadily, so no action is needed";

pub(super) fn finding(cause: &str, stuck: bool, why: String, remedy: &str) -> Finding {
    Finding {
        cause: cause.into(),
        stuck,
        explanation: format!("{why}; {remedy}."),
    }
}

/// A diagnosis, and what other shards know about its causes.
pub(super) struct DiagnosisContext<'d> {
    pub(super) diagnosis: &'d Diagnosis,
    pub(super) links: Links,
    pub(super) transactions: Vec<View>,
    /// The queue's outgoing lanes.
    pub(super) lanes: Vec<LaneReport>,
    /// The queue's incoming lanes, whose backlog is what waits at their peers.
    pub(super) incoming: Vec<LaneReport>,
    /// A bridge that would forward the queue if it were up.
    pub(super) bridge: Option<BridgeReport>,
    pub(super) is_paused: bool,
    /// Whether other nodes of a cluster may have messages or consumers of this queue.
    pub(super) has_other_nodes: bool,
}

impl DiagnosisContext<'_> {
    /// Returns at least one finding.
    pub(super) fn findings(&self) -> Vec<Finding> {
        let causes = &self.diagnosis.causes;
        let at_peer = self.waiting_at_peer();
        let rates = self.describe_rates();
        let has_rates = rates.is_some();

        let mut findings = Vec::from_iter(rates);
        for cause in causes {
            let is_replaced_by_peer = *cause == Cause::Empty && at_peer.is_some();
            let is_replaced_by_rates = has_rates && self.is_explained_by_rates(cause);
            if !is_replaced_by_peer && !is_replaced_by_rates {
                findings.push(self.describe(cause));
            }
        }

        findings.extend(at_peer);
        if self.is_paused && !causes.contains(&Cause::Paused) {
            findings.push(self.describe(&Cause::Paused));
        }
        findings
    }

    /// Describes the rates, if what was asked about waits for consumers that work steadily.
    fn describe_rates(&self) -> Option<Finding> {
        let Diagnosis {
            queue,
            message,
            causes,
            rates,
            ..
        } = self.diagnosis;

        let is_held = |cause: &Cause| matches!(cause, Cause::Held(_));
        let applies = causes.iter().any(|cause| {
            self.is_explained_by_rates(cause) && !(message.is_some() && is_held(cause))
        });
        if !applies || self.is_paused {
            return None;
        }
        rates.map(|rates| rates::describe(queue, rates))
    }

    /// Returns whether a cause is normal while consumers work steadily.
    fn is_explained_by_rates(&self, cause: &Cause) -> bool {
        match cause {
            Cause::Delivering | Cause::NoCredit { .. } | Cause::ExclusiveConsumer(_) => true,
            Cause::Held(holder) => self.is_prefetched(holder),
            // The consumers are on other nodes.
            Cause::NoConsumer => {
                let is_sound = |lane: &LaneReport| lane.state == LinkState::Up;
                self.has_other_nodes && !self.lanes.is_empty() && self.lanes.iter().all(is_sound)
            }
            Cause::InTransaction(txn) => self
                .transaction(*txn)
                .is_none_or(|view| view.age_ms < STUCK_MS),
            _ => false,
        }
    }

    /// Returns whether a delivery has been held no longer than steady consumers need for all that
    /// they hold.
    fn is_prefetched(&self, holder: &Holder) -> bool {
        let acquired = self.diagnosis.queue.counters.acquired as f64;
        self.diagnosis.rates.is_some_and(|rates| {
            holder.held_ms < STUCK_MS + (acquired / rates.acknowledged * 1000.0) as u64
        })
    }

    /// Describes the largest backlog that another broker has for this queue.
    fn waiting_at_peer(&self) -> Option<Finding> {
        let lane = self
            .incoming
            .iter()
            .max_by_key(|lane| lane.traffic.backlog)?;
        if lane.traffic.backlog == 0 || self.diagnosis.message.is_some() || self.is_paused {
            return None;
        }

        let why = format!(
            "{} waiting at peer {}",
            self.subject(lane.traffic.backlog),
            quoted(&lane.peer)
        );
        let counters = &self.diagnosis.queue.counters;
        Some(match &lane.stall {
            None => finding("moving", false, format!("{why} to move here"), NO_ACTION),
            Some(stall) if stall.code != "no-demand" => {
                let cause = if matches!(stall.code, "target-full" | "disk-full") {
                    "target-full"
                } else {
                    "bridge-down"
                };
                let remedy = format!("fix that, and watch `packhorse lane show {}`", lane.id);
                finding(
                    cause,
                    true,
                    format!("{why} to move here, but {}", unmarked(&stall.text)),
                    &remedy,
                )
            }
            Some(_) if counters.consumers == 0 => {
                let why = format!(
                    "{why}, and queue {} has no consumer here",
                    quoted(&self.diagnosis.queue.name)
                );
                finding("no-consumer", false, why, "start a consumer here or there")
            }
            Some(_) => {
                let why = format!("{why}, because no consumer here has credit for more");
                let remedy =
                    "the consumers must acknowledge messages and grant credit, or add a consumer";
                finding("no-credit", !self.is_busy(), why, remedy)
            }
        })
    }

    /// Returns whether a consumer keeps settling messages, so that a moment's state says little.
    fn has_brisk_consumer(&self) -> bool {
        let mut paces = self
            .diagnosis
            .consumers
            .iter()
            .map(|consumer| consumer.pace);
        paces.any(|pace| pace.settled >= BRISK_MESSAGES && pace.per_second > 0.0)
    }

    /// Returns whether consumers hold messages, and none for long.
    fn is_busy(&self) -> bool {
        let is_recent = |holder: &Holder| holder.held_ms < STUCK_MS || self.is_prefetched(holder);
        self.diagnosis
            .causes
            .iter()
            .any(|cause| matches!(cause, Cause::Held(holder) if is_recent(holder)))
    }

    fn describe(&self, cause: &Cause) -> Finding {
        let name = &self.diagnosis.queue.name;
        let counters = &self.diagnosis.queue.counters;
        let queue = quoted(name);
        let next = self.next_message();

        match cause {
            Cause::Empty if self.has_other_nodes => {
                let remedy =
                    "any messages on other nodes move here only while a consumer here has credit";
                finding(
                    "empty",
                    false,
                    format!("Queue {queue} is empty on this node"),
                    remedy,
                )
            }
            Cause::Empty => finding(
                "empty",
                false,
                format!("Queue {queue} is empty"),
                "nothing is waiting",
            ),
            Cause::Delivering => {
                let why = format!(
                    "{} being delivered in order",
                    self.subject(counters.depth + counters.staged)
                );
                finding("delivering", false, why, NO_ACTION)
            }
            Cause::Paused => self.paused(),
            Cause::NoConsumer => self.no_consumer(),
            Cause::NoCredit { link, oldest } => self.no_credit(*link, *oldest),
            Cause::NoMatchingSelector(selectors) => {
                let why = format!(
                    "{next} matches no consumer's selector ({})",
                    quoted(&selectors.join(" | "))
                );
                let remedy =
                    "attach a consumer with a matching selector, or move or delete the message";
                finding("no-matching-selector", true, why, remedy)
            }
            Cause::Refused(link) => {
                let consumer = self.consumer(*link);
                let why = format!(
                    "{next} was refused as undeliverable by every consumer, such as {consumer}"
                );
                finding(
                    "refused",
                    true,
                    why,
                    "attach another consumer, or move or delete the message",
                )
            }
            Cause::GroupOwner { group, owner } => self.reserved(
                "group-owner",
                &format!("the owner of group {}", quoted(group)),
                *owner,
            ),
            Cause::Home(home) => {
                let why = match home {
                    Some(home) => {
                        format!(
                            "{next} waits for the queue's home, node {}, to choose a consumer",
                            quoted(home)
                        )
                    }
                    None => format!("{next} waits for the cluster to give the queue a home"),
                };
                finding(
                    "home",
                    true,
                    why,
                    "check `packhorse status` for unreachable nodes, and the consumers on the \
                     others",
                )
            }
            Cause::GroupAtPeer(group) => {
                let why = format!(
                    "{next} is reserved for the owner of group {} on another broker",
                    quoted(group)
                );
                finding(
                    "group-owner",
                    true,
                    why,
                    "it moves when the consumer there has credit or leaves",
                )
            }
            Cause::ExclusiveConsumer(link) => {
                self.reserved("exclusive-consumer", "the exclusive consumer", *link)
            }
            Cause::Held(holder) => self.held(holder),
            Cause::Scheduled(ms) => self.scheduled(*ms),
            Cause::InTransaction(txn) => self.in_transaction(*txn),
            Cause::InDoubt(txn) => self.in_doubt(*txn),
            Cause::Moving(lane) => self.moving(lane),
            Cause::TargetFull { target, waiting } => {
                let subject = self.subject(*waiting);
                let target = quoted(target);
                let why = format!(
                    "{subject} waiting to be dead-lettered, but the target queue {target} is full"
                );
                finding(
                    "target-full",
                    true,
                    why,
                    "retry or delete messages there, or raise its limit",
                )
            }
            Cause::Full => self.full(),
            Cause::Damaged(sequence) => {
                let why = format!(
                    "Message {sequence} is damaged: its body failed its checksum or cannot be read"
                );
                let remedy = format!(
                    "restore the data from a backup, or drop it with `packhorse message delete \
                     {} {sequence}`",
                    shell_quote(name)
                );
                finding("damaged", true, why, &remedy)
            }
        }
    }

    fn paused(&self) -> Finding {
        let name = &self.diagnosis.queue.name;
        let ready = self.diagnosis.queue.counters.ready;
        let queue = quoted(name);

        let why = if ready == 0 && self.diagnosis.message.is_none() {
            format!("Queue {queue} is paused and has no ready messages")
        } else {
            format!(
                "{} waiting because queue {queue} is paused",
                self.subject(ready)
            )
        };

        let remedy = format!(
            "resume it with `packhorse queue resume {}`",
            shell_quote(name)
        );
        finding("paused", true, why, &remedy)
    }

    fn held(&self, holder: &Holder) -> Finding {
        let Holder { link, sequence, .. } = holder;
        let why = format!(
            "Message {sequence} has been held by {} for {} without an acknowledgement",
            self.consumer(*link),
            duration(holder.held_ms)
        );
        if self.is_prefetched(holder) {
            return finding("held", false, why, PROGRESSING);
        }

        let close = format!("`packhorse link close {link}` returns it to the queue");
        let is_stuck = holder.held_ms >= STUCK_MS;
        let remedy = if is_stuck {
            format!("the consumer must settle it, or {close}")
        } else {
            format!("this is normal, but if the consumer hangs, {close}")
        };
        finding("held", is_stuck, why, &remedy)
    }

    fn scheduled(&self, due_in_ms: u64) -> Finding {
        let count = self.diagnosis.queue.counters.scheduled;
        let why = format!("{} scheduled for later delivery", self.subject(count));

        let which = if self.diagnosis.message.is_some() {
            "it"
        } else {
            "the next one"
        };
        let remedy = format!("{which} becomes ready in {}", duration(due_in_ms));
        finding("scheduled", false, why, &remedy)
    }

    /// Begins a sentence about the message, or else about `count` messages of the queue.
    fn subject(&self, count: u64) -> String {
        match &self.diagnosis.message {
            Some(message) => format!("Message {} is", message.sequence),
            None if count == 1 => "1 message is".into(),
            None => format!("{count} messages are"),
        }
    }

    fn next_message(&self) -> String {
        self.diagnosis
            .message
            .as_ref()
            .map_or("The oldest ready message".into(), |message| {
                format!("Message {}", message.sequence)
            })
    }

    fn consumer(&self, link: ClientId) -> String {
        match self.links.get(link).map(|client| &client.connection) {
            Some(client) => {
                format!(
                    "{} (user {}, {}, link {link})",
                    quoted(&client.container),
                    unmarked(&client.user),
                    client.peer
                )
            }
            None => format!("link {link}"),
        }
    }

    /// Describes ready messages that have no consumer on this broker.
    fn no_consumer(&self) -> Finding {
        let name = &self.diagnosis.queue.name;
        let subject = self.subject(self.diagnosis.queue.counters.ready);

        if let Some(bridge) = &self.bridge {
            return bridge_down(&subject, bridge);
        }
        if let Some(finding) = self.waiting_for_lane(&subject) {
            return finding;
        }
        if let Some(message) = &self.diagnosis.message
            && let Some(letter) = message.dead_letter()
        {
            return dead_lettered(name, message.sequence, letter);
        }

        let why = format!(
            "{subject} ready, but queue {} has no consumer",
            quoted(name)
        );
        if self.diagnosis.is_dead_letter {
            let remedy = format!(
                "inspect these dead letters and send them back with `packhorse queue retry {}`",
                shell_quote(name)
            );
            return finding("no-consumer", true, why, &remedy);
        }

        // A peer reports only its demand, so a consumer without credit looks like no consumer at
        // all.
        let lacks_demand = |lane: &&LaneReport| {
            lane.stall
                .as_ref()
                .is_some_and(|stall| stall.code == "no-demand")
        };
        if let Some(lane) = self.lanes.iter().find(lacks_demand) {
            let peer = quoted(&lane.peer);
            let why = format!("{why} here, and no consumer at peer {peer} has credit");
            let remedy = format!(
                "start a consumer, or run `packhorse queue explain {}` there",
                shell_quote(name)
            );
            return finding("no-credit", true, why, &remedy);
        }

        if self.has_other_nodes {
            let why = format!("{why} here, and no consumer on another node is asking for messages");
            return finding("no-consumer", true, why, "start a consumer on any node");
        }
        finding("no-consumer", true, why, "start a consumer on this queue")
    }

    /// Describes messages in the backlog of an outgoing lane, if there are any.
    fn waiting_for_lane(&self, subject: &str) -> Option<Finding> {
        let mut lanes = self.lanes.iter().filter(|lane| lane.traffic.backlog > 0);
        if let Some(lane) = lanes.clone().find(|lane| lane.stall.is_none()) {
            let why = format!(
                "{subject} in line for moving to peer {}",
                quoted(&lane.peer)
            );
            return Some(finding("moving", false, why, NO_ACTION));
        }

        let lane = lanes.find(|lane| lane.traffic.stalled > 0)?;
        let stall = lane.stall.as_ref()?;
        let peer = quoted(&lane.peer);
        let why = format!(
            "{subject} waiting to move to peer {peer}, but {}",
            unmarked(&stall.text)
        );

        if matches!(stall.code, "target-full" | "disk-full") {
            let remedy = "consume messages there, or give it more capacity";
            Some(finding("target-full", true, why, remedy))
        } else {
            let remedy = format!("fix that, and watch `packhorse lane show {}`", lane.id);
            Some(finding("bridge-down", true, why, &remedy))
        }
    }

    fn no_credit(&self, link: ClientId, oldest: Option<Holder>) -> Finding {
        let why = format!(
            "{} ready, but the eligible consumers have no credit",
            self.subject(self.diagnosis.queue.counters.ready)
        );
        let Some(Holder {
            link,
            sequence,
            held_ms,
            ..
        }) = oldest
        else {
            let remedy = format!(
                "a consumer such as {} must start receiving or grant credit",
                self.consumer(link)
            );
            return finding("no-credit", !self.has_brisk_consumer(), why, &remedy);
        };

        let why = format!(
            "{why}, and {} has held message {sequence} for {}",
            self.consumer(link),
            duration(held_ms)
        );
        let remedy = "they must acknowledge messages and grant credit, or add a consumer";
        finding("no-credit", held_ms >= STUCK_MS, why, remedy)
    }

    fn reserved(&self, cause: &'static str, role: &str, link: ClientId) -> Finding {
        let why = format!(
            "{} is reserved for {role}, {}",
            self.next_message(),
            self.consumer(link)
        );
        if self.diagnosis.rates.is_some() && self.is_busy() {
            return finding(cause, false, why, PROGRESSING);
        }

        let remedy = format!(
            "that consumer must grant credit, or `packhorse link close {link}` lets another take \
             over"
        );
        finding(
            cause,
            !self.is_busy(),
            format!("{why}, which is not taking it"),
            &remedy,
        )
    }

    fn transaction(&self, txn: TxnId) -> Option<&View> {
        self.transactions.iter().find(|view| view.txn == txn)
    }

    /// Begins a sentence about a transaction, which may be one of several in the queue.
    fn part_of(&self) -> String {
        match &self.diagnosis.message {
            Some(message) => format!("Message {} is part of", message.sequence),
            None => format!(
                "Queue {} has messages in",
                quoted(&self.diagnosis.queue.name)
            ),
        }
    }

    fn in_transaction(&self, txn: TxnId) -> Finding {
        let view = self.transaction(txn);
        let whose = view.map(|view| {
            format!(
                " that {} began {} ago",
                quoted(packhorse_access::split_client(&view.client).1),
                duration(view.age_ms)
            )
        });
        let why = format!(
            "{} an open transaction{}",
            self.part_of(),
            whose.unwrap_or_default()
        );

        let stuck = view.is_some_and(|view| view.age_ms >= STUCK_MS);
        let remedy = "the client must commit or roll back, or close its connection to roll back";
        finding("in-transaction", stuck, why, remedy)
    }

    fn in_doubt(&self, txn: TxnId) -> Finding {
        let Some(View {
            xid: Some(xid),
            age_ms,
            ..
        }) = self.transaction(txn)
        else {
            return self.describe(&Cause::Delivering);
        };

        let why = format!(
            "{} XA branch {xid}, which has been in doubt for {}",
            self.part_of(),
            duration(*age_ms)
        );
        let remedy = format!(
            "its transaction manager must decide it, or run `packhorse tx commit|rollback {xid} \
             --reason …`"
        );
        // In ordinary XA traffic, some branch is always between its prepare and its commit.
        let is_stuck = *age_ms >= STUCK_MS || !self.has_brisk_consumer();
        finding("in-doubt", is_stuck, why, &remedy)
    }

    fn moving(&self, id: &str) -> Finding {
        let Some(lane) = self.lanes.iter().find(|lane| lane.id == id) else {
            return self.describe(&Cause::Delivering);
        };

        let over = lane.bridge.as_ref().map_or(String::new(), |bridge| {
            format!(" over bridge {}", quoted(bridge))
        });
        let why = format!(
            "{} moving to peer {}{over}",
            self.subject(lane.traffic.moving),
            quoted(&lane.peer)
        );
        match lane
            .stall
            .as_ref()
            .filter(|stall| lane.state != LinkState::Up || stall.code == "no-progress")
        {
            None => finding("moving", false, why, "the move ends when the peer confirms"),
            Some(stall) => {
                let remedy = format!(
                    "bring the peer back, or run `packhorse cluster abandon-peer {}` if it is lost",
                    shell_quote(&lane.peer)
                );
                finding(
                    "moving",
                    true,
                    format!("{why}, but {}", unmarked(&stall.text)),
                    &remedy,
                )
            }
        }
    }

    fn full(&self) -> Finding {
        let queue = &self.diagnosis.queue;
        let limits = self.diagnosis.queue.settings.limits;
        let limit = queue.full.unwrap_or(Limit::Messages);
        let maximum = match limit {
            Limit::Messages => limits.max_messages.unwrap_or_default(),
            Limit::Bytes => limits.max_bytes.unwrap_or_default(),
        };

        let effect = if limits.on_full == OnFull::Reject {
            "rejects new messages"
        } else {
            "blocks its producers"
        };
        let unit = if maximum == 1 {
            limit.as_str().trim_end_matches('s')
        } else {
            limit.as_str()
        };
        let why = format!(
            "Queue {} is full at {maximum} {unit} and {effect}",
            quoted(&queue.name)
        );

        let name = shell_quote(&queue.name);
        let flag = format!("--max-{} N", limit.as_str());
        let arguments = if queue.name.starts_with('-') {
            format!("{flag} {name}")
        } else {
            format!("{name} {flag}")
        };
        finding(
            "full",
            true,
            why,
            &format!("consume messages, or run `packhorse queue update {arguments}`"),
        )
    }
}

pub(super) fn dead_lettered(queue: &str, sequence: Sequence, letter: &DeadLetter) -> Finding {
    let why = format!(
        "Message {} of queue {} was dead-lettered ({}) and is now message {sequence} of queue \
         {queue}",
        letter.sequence,
        quoted(letter.address.as_str()),
        letter.reason.as_str(),
        queue = quoted(queue)
    );

    let remedy = format!(
        "send it back with `packhorse message retry {} {sequence}`",
        shell_quote(queue)
    );
    finding("dead-lettered", true, why, &remedy)
}

fn bridge_down(subject: &str, bridge: &BridgeReport) -> Finding {
    let definition = &bridge.definition;
    let reason = match &bridge.stall {
        Some(stall) => unmarked(&stall.text),
        None => unmarked(bridge.state.as_str()),
    };
    let why = format!(
        "{subject} waiting for bridge {} to peer {}, which is down ({reason})",
        quoted(&definition.name),
        definition.peer
    );

    let remedy = if bridge.state == LinkState::Disabled {
        format!(
            "start it with `packhorse bridge start {}`",
            shell_quote(&definition.name)
        )
    } else {
        "forwarding resumes when it connects".into()
    };
    finding("bridge-down", true, why, &remedy)
}

/// Marks text that a user or client chose. It cannot end its own quotes, so it never reads as the
/// broker's words.
pub(super) fn quoted(text: &str) -> String {
    format!(
        "\"{}\"",
        format!("{text:.300}")
            .replace('\\', r"\\")
            .replace('"', "\\\"")
    )
}

/// Removes the marks of commands and quotations from text that may contain a peer's words.
fn unmarked(text: &str) -> String {
    text.replace(['`', '"'], "'")
}

/// Quotes a name for a shell, because operators paste the suggested commands. A name that looks
/// like a flag gets `--` before it, so no flag may follow.
pub(super) fn shell_quote(name: &str) -> String {
    let separator = if name.starts_with('-') { "-- " } else { "" };
    if name
        .chars()
        .all(|c| c.is_alphanumeric() || "._-/:".contains(c))
    {
        format!("{separator}{name}")
    } else {
        format!("{separator}'{}'", name.replace('\'', r"'\''"))
    }
}

pub(super) fn duration(ms: u64) -> String {
    match ms / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}
