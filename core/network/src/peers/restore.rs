//! Keeps a broker that was restored from a backup away from other brokers, until an operator says
//! otherwise.
//!
//! The copy may be a drill beside the original. Its bridges would take the original's messages and
//! send old ones again, and in a cluster it would take the place of an original that is down.
//! `docs/formats/node-life-cycle.md` lists the flags.

use super::{Peers, node_flags};
use packhorse_catalog::stable_hash;
use packhorse_engine::command::{Alarm, Refusal, RefusalKind, Stall};
use packhorse_engine::context::Context;
use packhorse_engine::options::{Bridge, NetworkOptions};

/// The code of the alarm, and of the reason why a bridge or a node does not connect.
const CODE: &str = "restored";

// The following are prefixes of flags. Except for `STARTED`, a node has at most one flag of each.

/// Followed by the id of the backup that the store was last restored from.
const BACKUP: &str = "backup:";
/// Followed by the identity of the database that the store was last opened in.
const DATABASE: &str = "database:";
/// Followed by the id of the latest restore.
const RESTORED: &str = "restored:";
/// Followed by the name of a bridge that an operator has started since then.
const STARTED: &str = "started:";
/// Followed by a hash of the site at which the node last belonged to its cluster.
const SITE: &str = "site:";
/// The node has not rejoined its cluster since the restore.
const APART: &str = "apart";

fn short_hash(text: &str) -> String {
    format!("{:08x}", stable_hash(text.as_bytes()) as u32)
}

impl Peers {
    /// Detects a restore, and decides whether this node may rejoin its cluster. The first call of a
    /// run logs what stays disconnected.
    pub(super) fn update_restore(&mut self, cx: &mut Context) {
        let network = cx.network.clone();
        self.detect_restore(cx, &network);
        self.try_rejoin(cx, &network);

        if !self.has_checked_restore {
            self.has_checked_restore = true;
            for alarm in self.restore_alarms(cx) {
                cx.outbox.warn(alarm.text);
            }
        }
    }

    /// Records a restore if the store comes from another backup, or is in another database, than in
    /// the last run. That stops all bridges, and keeps the node out of its cluster.
    fn detect_restore(&mut self, cx: &mut Context, network: &NetworkOptions) {
        let options = &network.restore;
        let mut source = None;
        if let Some(backup) = &options.backup
            && self.node_flags.value_of(BACKUP) != Some(backup.as_str())
        {
            self.node_flags.replace(cx, BACKUP, Some(backup));
            source = Some(backup);
        }
        if self.node_flags.value_of(DATABASE) != options.database.as_deref() {
            if self.node_flags.value_of(DATABASE).is_some() {
                source = source.or(options.database.as_ref());
            }
            self.node_flags
                .replace(cx, DATABASE, options.database.as_deref());
        }
        if let Some(source) = source {
            self.node_flags
                .replace(cx, RESTORED, Some(&short_hash(source)));
            self.node_flags.replace(cx, STARTED, None);
            self.node_flags.insert(cx, APART);
            self.node_flags.insert(cx, node_flags::STALE_LOG);
        }
    }

    /// Lets the node rejoin if it was restored at its former site (machine and address), or if the
    /// operator has confirmed this restore. Remembers the site of a node that is in its cluster.
    fn try_rejoin(&mut self, cx: &mut Context, network: &NetworkOptions) {
        let options = &network.restore;
        if let Some(site) = options.site.as_deref().map(short_hash) {
            let is_at_last_site = self.node_flags.value_of(SITE) == Some(site.as_str());
            if is_at_last_site
                || self.node_flags.value_of(RESTORED) == Some(options.rejoin.as_str())
            {
                self.node_flags.remove(cx, APART);
            }
            if !is_at_last_site && !self.node_flags.has(APART) {
                self.node_flags.replace(cx, SITE, Some(&site));
            }
        }
    }

    /// Returns whether this broker's store has ever been restored from a backup.
    pub(super) fn was_restored(&self) -> bool {
        self.node_flags.value_of(RESTORED).is_some()
    }

    /// Returns whether a bridge is enabled, but has not been started since a restore.
    pub(super) fn is_held(&self, bridge: &Bridge) -> bool {
        bridge.enabled
            && self.was_restored()
            && !self.node_flags.has(&format!("{STARTED}{}", bridge.name))
    }

    /// Notes that an operator has started, added or removed a bridge.
    pub(super) fn set_started(&mut self, cx: &mut Context, name: &str, is_started: bool) {
        if self.was_restored() {
            self.node_flags
                .set(cx, &format!("{STARTED}{name}"), is_started.then_some(1));
        }
    }

    pub(super) fn held_stall(bridge: &Bridge) -> Stall {
        let start = format!(
            "packhorse bridge start {}",
            packhorse_access::shell_word(&bridge.name)
        );
        Stall::new(
            CODE,
            format!(
                "it is stopped, because this broker was restored from a backup; unless this is a drill, run `{start}`"
            ),
        )
    }

    /// If a restore keeps this node from dialing and accepting other nodes, returns the
    /// explanation.
    pub(super) fn apart_stall(&self, cx: &Context) -> Option<Stall> {
        if !self.node_flags.has(APART) {
            return None;
        }
        let id = self.node_flags.value_of(RESTORED)?;
        let cluster = cx.network.cluster.as_ref()?;
        let has_others = !cluster.seeds.is_empty()
            || !cluster.discovered.is_empty()
            || !cx.network.other_nodes.is_empty()
            || self.known_members(cluster).next().is_some();

        let text = format!(
            "this node stays out of its cluster, because it was restored from a backup on another machine or address; \
             unless this is a drill, start it with `--set cluster.rejoin={id}`"
        );
        has_others.then(|| Stall::new(CODE, text))
    }

    pub(super) fn check_not_apart(&self, cx: &Context) -> Result<(), Refusal> {
        if self.apart_stall(cx).is_none() {
            return Ok(());
        }
        let detail = "this node was restored from a backup and stays out of its cluster; see `packhorse status`";
        Err(Refusal {
            kind: RefusalKind::Unavailable,
            code: CODE,
            detail: detail.into(),
        })
    }

    pub(super) fn restore_alarms(&self, cx: &Context) -> Vec<Alarm> {
        let mut texts = Vec::from_iter(self.apart_stall(cx).map(|stall| stall.text));
        for bridge in self
            .bridges
            .all(cx)
            .values()
            .filter(|bridge| self.is_held(bridge))
        {
            texts.push(format!(
                "bridge \"{}\": {}",
                bridge.name,
                Peers::held_stall(bridge).text
            ));
        }
        texts
            .into_iter()
            .map(|text| Alarm { code: CODE, text })
            .collect()
    }
}
