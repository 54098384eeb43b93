//! What one node knows of a branch, and what it therefore tells its own searches and other nodes.

use super::search::Search;
use super::start_records::needs_flush;
use super::view::View;
use super::wire::{Response, Standing};
use packhorse_engine::mail::XaMode;
use packhorse_model::BrokerId;

/// Why another node asks for a branch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Intent {
    Find,
    Begin,
    /// As `Begin`, and the start must be stored.
    BeginImplicit,
}

/// Another node's question about a branch.
pub(super) struct Inquiry {
    pub(super) caller: BrokerId,
    pub(super) intent: Intent,
    /// The caller's client is replaying the branch, or the caller has dropped work of it.
    pub(super) replays: bool,
}

/// The response to an [`Inquiry`], and what the node must do before it responds.
pub(super) struct Verdict {
    pub(super) response: Response,
    pub(super) fails_branch: bool,
    /// The node must record the caller's start.
    pub(super) records_start: bool,
}

/// What this node knows of one branch.
pub(super) struct Knowledge {
    pub(super) standing: Standing,
    /// The nodes that were seen to begin the branch.
    pub(super) begun_at: Vec<BrokerId>,
    /// Those that have recently begun it in a run that has ended.
    pub(super) lost_at: Vec<BrokerId>,
    /// This node is still reporting that it has dropped work of the branch.
    pub(super) must_fail: bool,
}

impl Knowledge {
    /// Informs a new search of this node. Returns whether the node must store a start record of its
    /// own start.
    pub(super) fn inform(self, view: &View, search: &mut Search) -> bool {
        let mode = search.request.mode;
        let begins = search.begins() || search.reports_dropped_work();
        let is_lost_here = self.standing == Standing::Unknown && self.lost_at.contains(&view.own);
        let is_replayed_here = mode == XaMode::Replaying && self.begun_at.contains(&view.own);

        search.must_fail = self.must_fail || search.reports_dropped_work();
        search.is_lost = is_lost_here || (begins && (is_replayed_here || !self.lost_at.is_empty()));
        search.is_lost_here = is_lost_here;
        search.note(view.own, self.standing, self.begun_at);

        // The start record of a lost branch stays, so that each further join is refused too.
        let stores_start = begins && mode != XaMode::Explicit && !is_lost_here;
        search.is_storing = stores_start && search.xid().is_some_and(|xid| needs_flush(mode, xid));
        stores_start
    }

    /// Answers another node. `own_search` is this node's search for the branch, if it has one, and
    /// `is_witness` is whether this node counts towards a majority.
    pub(super) fn answer(
        self,
        view: &View,
        inquiry: &Inquiry,
        own_search: Option<&mut Search>,
        is_witness: bool,
    ) -> Verdict {
        let caller = inquiry.caller;
        let begins = inquiry.intent != Intent::Find;
        let mut standing = self.standing;

        // The branch here may be incomplete, and so must not commit, if the caller discards work of
        // it, or if this node has begun it while still reporting dropped work.
        let has_dropped_work = (begins && inquiry.replays) || self.must_fail;
        let fails_branch = has_dropped_work && standing == Standing::Open;
        if fails_branch {
            standing = Standing::Closed;
        }

        // If two nodes want to begin the same branch at once, the one with the lower id wins.
        if begins
            && standing < Standing::Open
            && let Some(rival) = own_search.filter(|search| search.begins())
        {
            if view.own < caller {
                standing = Standing::Beginning;
            } else {
                rival.note(caller, Standing::Beginning, Vec::new());
            }
        }

        let records_start =
            begins && standing < Standing::Beginning && !self.lost_at.contains(&caller);
        let mut begun_at = self.begun_at;
        if records_start && !begun_at.contains(&caller) {
            begun_at.push(caller);
        }

        // Before a vote, each node speaks only for itself: an earlier run may have dropped work.
        let is_lost = if begins {
            !self.lost_at.is_empty()
        } else {
            self.lost_at.contains(&view.own)
        };

        let response = match standing {
            // An answer would let the caller commit the branch, although its owner has yet to learn
            // of the work that was dropped here.
            Standing::Unknown if self.must_fail && !begins => Response::Failed,
            Standing::Unknown if is_lost => Response::Lost { begun_at },
            Standing::Unknown if !is_witness => Response::Failed,
            _ => Response::Located { standing, begun_at },
        };
        Verdict {
            response,
            fails_branch,
            records_start,
        }
    }
}
