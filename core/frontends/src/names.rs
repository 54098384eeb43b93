//! Link stealing: a newer link takes its name from an older one, on any shard.
//!
//! The newer link opens only after the older one has closed, so the older one's deliveries return
//! first.

use crate::takeovers::Takeovers;
use packhorse_engine::command::Alarm;
use packhorse_engine::error::{Error, ErrorKind};
use packhorse_engine::mail::{Answer, Body, FrontendMail, LinkName, LinkRef, OpenStep, REGISTRY};
use packhorse_engine::outbox::Outbox;
use packhorse_model::{ShardId, SortedMap};
use std::sync::Arc;

#[derive(Debug)]
struct Claim {
    name: Arc<LinkName>,
    peer: Arc<str>,
    /// One bit for each shard that may still have an older link of this name.
    awaited_shards: u64,
    /// Links that wait for this one to close.
    successors: Vec<LinkRef>,
}

/// The names of one shard's links.
#[derive(Debug, Default)]
pub struct LinkNames {
    all_shards: u64,
    holders: SortedMap<Arc<LinkName>, LinkRef>,
    claims: SortedMap<LinkRef, Claim>,
    takeovers: Takeovers,
}

impl LinkNames {
    /// Creates an empty table for one of `shards` shards.
    pub fn new(shards: u16) -> LinkNames {
        LinkNames {
            all_shards: u64::MAX >> (64 - shards),
            ..LinkNames::default()
        }
    }

    /// Handles mail about claims to link names.
    pub fn on_mail(&mut self, outbox: &mut Outbox, now_ms: u64, mail: FrontendMail) {
        match mail {
            FrontendMail::Claim { name, link, peer } => {
                outbox.send_to_others(|| {
                    Body::Frontend(FrontendMail::Steal {
                        name: name.clone(),
                        by: link,
                        peer: peer.clone(),
                    })
                });

                self.steal(outbox, &name, link, &peer);
                self.holders.insert(name.clone(), link);
                let claim = Claim {
                    name,
                    peer,
                    awaited_shards: self.all_shards,
                    successors: Vec::new(),
                };
                self.claims.insert(link, claim);
            }
            FrontendMail::Steal { name, by, peer } => self.steal(outbox, &name, by, &peer),
            FrontendMail::Vacated { by, from } => {
                let Some(claim) = self.claims.get_mut(&by) else {
                    return;
                };
                claim.awaited_shards &= !bit(from);
                if claim.awaited_shards == 0 {
                    outbox.post(OpenStep::Resolve.of(by));
                }
            }
            FrontendMail::Release(link) => {
                let Some(claim) = self.claims.remove(&link) else {
                    return;
                };
                if self.holders.get(&claim.name) == Some(&link) {
                    self.holders.remove(&claim.name);
                }
                for successor in claim.successors {
                    report_vacated(outbox, successor);
                }
            }
            FrontendMail::Takeover {
                name,
                old_peer,
                new_peer,
            } => self
                .takeovers
                .record(outbox, now_ms, name, [old_peer, new_peer]),
        }
    }

    /// Ends this shard's link of that name, if there is one, and tells `by` when it has closed.
    fn steal(&mut self, outbox: &mut Outbox, name: &Arc<LinkName>, by: LinkRef, peer: &Arc<str>) {
        let Some((old, claim)) = self
            .holders
            .get(name)
            .and_then(|old| Some((*old, self.claims.get_mut(old)?)))
        else {
            return report_vacated(outbox, by);
        };

        // Two shards may claim the same name at the same time, and each would end the other's link.
        // To prevent that, the link of the newer connection stays.
        let claims_have_crossed =
            by.shard != old.shard && claim.awaited_shards & bit(by.shard) != 0;
        if claims_have_crossed && old.connection > by.connection {
            return report_vacated(outbox, by);
        }

        claim.successors.push(by);
        // Only the first successor ends the old link. Later ones just wait for it to close.
        if claim.successors.len() == 1 {
            let text = format!(
                "a connection from {peer} attached a link with the same container id and name"
            );
            outbox.answer(old, Answer::Ended(Error::new(ErrorKind::Stolen, text)));
            let takeover = FrontendMail::Takeover {
                name: name.clone(),
                old_peer: claim.peer.clone(),
                new_peer: peer.clone(),
            };
            outbox.send(REGISTRY, Body::Frontend(takeover));
        }
    }

    /// Returns the alarms about clients that keep taking a link from each other.
    pub fn alarms(&self, now_ms: u64) -> impl Iterator<Item = Alarm> {
        self.takeovers.alarms(now_ms)
    }

    /// Returns the name and size of each table, for finding leaks.
    pub fn table_sizes(&self) -> [(&'static str, usize); 1] {
        [("link names", self.holders.len().max(self.claims.len()))]
    }
}

/// Tells the link `by` that this shard has no older link of its name any more.
fn report_vacated(outbox: &mut Outbox, by: LinkRef) {
    outbox.send(
        by.shard,
        Body::Frontend(FrontendMail::Vacated {
            by,
            from: outbox.shard(),
        }),
    );
}

fn bit(shard: ShardId) -> u64 {
    1 << shard.0
}
