//! Reports what a change of settings would do to this shard's queues and their messages.

use super::reports::is_listed;
use super::{Executor, Step};
use packhorse_access::Right;
use packhorse_engine::command::{
    MessageVolume, PolicyReply, PreviewSlice, ProposedChange, QueuePreview, Refusal, RefusalKind,
    Reply, RoutingReply, SettingPreview,
};
use packhorse_engine::mail::Principal;
use packhorse_engine::retained::ListReport;
use packhorse_engine::topology::{Revision, Revisions};
use packhorse_model::{Policy, PolicyPatch, QueueId, REROUTING_QUEUE};
use packhorse_queue::Queue;

/// Trimming goes this fraction below a size limit.
const TRIMMING_SLACK_DIVISOR: u64 = 64;

impl Executor<'_> {
    pub(super) fn preview(
        &self,
        user: &Principal,
        change: &ProposedChange,
        after: Option<QueueId>,
    ) -> Step {
        let topology = &self.topology;
        let revisions = match change {
            ProposedChange::PutPolicy(definition) => {
                topology.revise_with_policy(self.cx, user, definition, after)?
            }
            ProposedChange::DeletePolicy(id) => {
                topology.revise_without_policy(self.cx, user, id, after)?
            }
            ProposedChange::UpdateQueue { name, set, unset } => {
                self.revise_queue(user, name, set, unset)?
            }
        };

        let mut slice = PreviewSlice {
            next: revisions.next,
            queues: Vec::new(),
        };
        for revision in revisions.all {
            let Some(queue) = self.queues.get(revision.queue) else {
                continue;
            };
            if revision.settings.is_empty() || !is_listed(queue) {
                continue;
            }

            let preview = self.preview_queue(queue, revision);
            self.authorize_erasure(user, &preview)?;
            if self.is_visible(user, &preview.name) {
                slice.queues.push(preview);
            }
        }

        let reply = RoutingReply::Policies(PolicyReply::Preview(slice));
        Ok(Some(Reply::Routing(reply)))
    }

    /// Revises a queue for an update of its own settings, unless another shard has it.
    fn revise_queue(
        &self,
        user: &Principal,
        name: &str,
        set: &PolicyPatch,
        unset: &[String],
    ) -> Result<Revisions, Refusal> {
        let id = self.find(name)?;
        let config = &self.cx.config;
        let mut revisions = Revisions::default();

        if self.cx.owns(id)
            && let Some(queue) = self.topology.directory().by_id(id)
        {
            let before = self.topology.own_settings(config, queue);
            let own = self.updated_settings(&before, set, unset)?;
            let authors = self.topology.authors(id);
            let authors = self
                .topology
                .authors_after_update(id, authors, user, set, unset);

            let revision = self
                .topology
                .revise_own_settings(config, queue, own, &authors, set);
            revisions.all.push(revision);
        }
        Ok(revisions)
    }

    fn preview_queue(&self, queue: &Queue, revision: Revision) -> QueuePreview {
        let Revision { before, after, .. } = &revision;
        let changed = |name: &str| {
            let mut settings = revision.settings.iter();
            settings.find(|setting| setting.name == name && setting.old.value != setting.new.value)
        };
        let statistics = queue.stats();

        let may_supersede = if changed("last_value_key").is_some() && after.last_value_key.is_some()
        {
            statistics.ready.saturating_sub(1)
        } else {
            0
        };
        let may_expire =
            if changed("expires").is_some_and(is_shortened) && !queue.id().is_transient() {
                statistics.depth
            } else {
                0
            };

        let (erased, still_retained) = match self.queues.retained_list(self.cx, queue.id()) {
            Some(list) => {
                let erased = erased(&list, before, after);
                (erased, still_retained(&list, before, after, erased))
            }
            None => (MessageVolume::default(), MessageVolume::default()),
        };
        let changes_retention = changed("retain_ms").or(changed("retain_bytes")).is_some();

        QueuePreview {
            name: queue.name().to_string(),
            overflow: queue.entries().overflow_under(after),
            discards_overflow: is_rerouted(after) && !revision.has_dead_letter_exchange,
            may_supersede,
            may_expire,
            erased,
            still_retained,
            retains_without_limit: changes_retention
                && after.retain_ms > 0
                && after.retain_bytes.is_none(),
            settings: revision.settings,
        }
    }

    /// Fails if a change erases retained messages that `user` may not erase. A policy can do that
    /// without a size limit of its own, by displacing or uncovering that of another layer.
    fn authorize_erasure(&self, user: &Principal, preview: &QueuePreview) -> Result<(), Refusal> {
        if preview.erased.messages == 0 {
            return Ok(());
        }
        let Err(error) = self.need(user, Right::Manage, &preview.name) else {
            return Ok(());
        };

        let mut detail = String::from(
            "the change would put a lower retain_bytes in force and so erase retained messages, \
             which needs the right manage",
        );
        if self.is_visible(user, &preview.name) {
            detail += &format!(": {}", error.text);
        }
        Err(Refusal {
            kind: RefusalKind::Forbidden,
            code: "erases-retained",
            detail,
        })
    }
}

/// Returns whether dead letters go to a dead-letter exchange, and are discarded without one.
fn is_rerouted(policy: &Policy) -> bool {
    let target = policy.queue.dead_letter.as_ref();
    target.is_some_and(|name| name.as_str() == REROUTING_QUEUE)
}

/// Returns whether a period is new, or shorter than it was.
fn is_shortened(period: &SettingPreview) -> bool {
    let millis = |value: Option<&str>| value.and_then(|text| text.parse().ok()).unwrap_or(u64::MAX);
    millis(period.new.value.as_deref()) < millis(period.old.value.as_deref())
}

/// Returns the part of the history that a lower size limit removes. Restorable messages count too,
/// if they join the history when their undo ends.
fn erased(list: &ListReport, before: &Policy, after: &Policy) -> MessageVolume {
    let mut history = list.history;
    if list.undo_joins_history {
        history.messages += list.undo.messages;
        history.bytes += list.undo.bytes;
    }

    let limit = after.retain_bytes.unwrap_or(u64::MAX);
    if limit >= before.retain_bytes.unwrap_or(u64::MAX) || limit >= history.bytes {
        return MessageVolume::default();
    }

    let kept_bytes = limit - limit / TRIMMING_SLACK_DIVISOR;
    let kept_messages =
        u128::from(history.messages) * u128::from(kept_bytes) / u128::from(history.bytes);
    MessageVolume {
        messages: history.messages - kept_messages as u64,
        bytes: history.bytes - kept_bytes,
    }
}

/// Returns what a queue goes on retaining, if the change shortens the period of any of it.
fn still_retained(
    list: &ListReport,
    before: &Policy,
    after: &Policy,
    erased: MessageVolume,
) -> MessageVolume {
    let shortens_retention = after.retain_ms < before.retain_ms;
    let shortens_undo = after.undo_ms < before.undo_ms && list.undo.messages > 0;

    if !shortens_retention && !shortens_undo {
        return MessageVolume::default();
    }

    MessageVolume {
        messages: list.history.messages + list.undo.messages - erased.messages,
        bytes: list.history.bytes + list.undo.bytes - erased.bytes,
    }
}
