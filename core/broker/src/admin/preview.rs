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

        let mut slice = PreviewSlice::default();
        slice.next = revisions.next;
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

        let mut preview = QueuePreview::default();
        preview.name = queue.name().to_string();
        preview.overflow = queue.entries().overflow_under(after);
        preview.discards_overflow = is_rerouted(after) && !revision.has_dead_letter_exchange;

        if changed("last_value_key").is_some() && after.last_value_key.is_some() {
            preview.may_supersede = statistics.ready.saturating_sub(1);
        }
        if changed("expires").is_some_and(is_shortened) && !queue.id().is_transient() {
            preview.may_expire = statistics.depth;
        }

        if let Some(list) = self.queues.retained_list(self.cx, queue.id()) {
            preview.erased = erased(&list, before, after);
            preview.still_retained = still_retained(&list, before, after, preview.erased);
        }
        let changes_retention = changed("retain_ms").or(changed("retain_bytes")).is_some();
        preview.retains_without_limit =
            changes_retention && after.retain_ms > 0 && after.retain_bytes.is_none();

        preview.settings = revision.settings;
        preview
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
    let mut erased = MessageVolume::default();
    if limit >= before.retain_bytes.unwrap_or(u64::MAX) || limit >= history.bytes {
        return erased;
    }

    let kept_bytes = limit - limit / TRIMMING_SLACK_DIVISOR;
    let kept_messages =
        u128::from(history.messages) * u128::from(kept_bytes) / u128::from(history.bytes);
    erased.messages = history.messages - kept_messages as u64;
    erased.bytes = history.bytes - kept_bytes;
    erased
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

    let mut remaining = MessageVolume::default();
    if shortens_retention || shortens_undo {
        remaining.messages = list.history.messages + list.undo.messages - erased.messages;
        remaining.bytes = list.history.bytes + list.undo.bytes - erased.bytes;
    }
    remaining
}
