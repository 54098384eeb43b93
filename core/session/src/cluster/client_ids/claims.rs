//! Keeps the log's claims on client ids in step with this node's connections
//! (`docs/decisions/0049-xa-and-client-ids.md`).

use super::Table;
use super::id_use::{ClientIdUse, is_own_claim};
use super::rivals::Rivals;
use super::wire::{Contest, Request, Response, Stage};
use packhorse_catalog::{Command, Kind, Mode};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{ClientIdEvent, Service, ServiceEvent};
use packhorse_lane::wire::Wire;
use packhorse_model::SortedMap;
use std::sync::Arc;

pub(super) const ALARM: &str = "client-ids-unavailable";

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// A single broker has none.
    id_uses: SortedMap<Arc<str>, ClientIdUse>,
    /// The id of each use, by the token of its calls, commands and timer.
    ids: SortedMap<u64, Arc<str>>,
    last_token: u64,
}

impl Claims {
    pub(super) fn len(&self) -> usize {
        self.id_uses.len()
    }

    /// Grants an id to its first holder on this node, as soon as the cluster allows it.
    pub(super) fn begin(&mut self, cx: &mut Context, id: &Arc<str>, rivals: &mut Rivals) {
        if cx.mode() == Mode::Single {
            rivals.grant(&mut cx.outbox);
        } else {
            self.id_use(cx, id, rivals).advance(cx, rivals);
        }
    }

    fn id_use(&mut self, cx: &Context, id: &Arc<str>, rivals: &Rivals) -> &mut ClientIdUse {
        self.id_uses.entry(id.clone()).or_insert_with(|| {
            self.last_token += 1;
            self.ids.insert(self.last_token, id.clone());
            ClientIdUse::new(cx, id.clone(), self.last_token, rivals)
        })
    }

    /// Releases an id whose last holder is gone.
    pub(super) fn end(&mut self, cx: &mut Context, id: &str) {
        let Some(id_use) = self.id_uses.remove(id) else {
            return;
        };

        self.ids.remove(&id_use.token);
        cx.set_timer(Service::ClientIds, id_use.token, None);

        // A node's commands keep their order, so this follows a claim that is still undecided.
        if id_use.has_proposed() {
            cx.register_then(Command::new().release(Kind::ClientId, id), |_, _| {});
        }
    }

    pub(super) fn on_event(&mut self, cx: &mut Context, table: &mut Table, event: ServiceEvent) {
        match event {
            ServiceEvent::Request(caller, payload) => {
                let response = match Request::decode(&payload) {
                    Ok(Request::Contest(contest)) => answer(cx, table, &contest),
                    Err(_) => Response::Free,
                };
                cx.respond(caller, response.encode());
            }

            ServiceEvent::Timer(token)
            | ServiceEvent::Decided { token, .. }
            | ServiceEvent::Response { token, .. } => {
                if let Some(id) = self.ids.get(&token)
                    && let Some(id_use) = self.id_uses.get_mut(id)
                    && let Some(rivals) = table.get_mut(id)
                {
                    id_use.on_event(cx, rivals, &event);
                }
            }
            ServiceEvent::Defined(_, ref id) => {
                if let Some(id_use) = self.id_uses.get_mut(id.as_str())
                    && let Some(rivals) = table.get_mut(id.as_str())
                {
                    id_use.on_event(cx, rivals, &event);
                }
            }

            ServiceEvent::Started
            | ServiceEvent::LogChanged
            | ServiceEvent::MembersChanged(_)
            | ServiceEvent::ReadLeaseChanged
            | ServiceEvent::ClaimsLost => {
                for (id, rivals) in table.iter_mut() {
                    self.id_use(cx, id, rivals).on_event(cx, rivals, &event);
                }
                if cx.is_current() && cx.unreachable_node().is_none() {
                    cx.set_alarm(ALARM, None);
                }
            }
        }
    }
}

/// Tells another node whether its use of an id conflicts with this node's holders, and closes them
/// if they must give way.
fn answer(cx: &mut Context, table: &Table, theirs: &Contest) -> Response {
    let own = match table.get(theirs.id.as_str()) {
        Some(own) if own.is_exclusive() || theirs.is_exclusive => own,
        _ => return Response::Free,
    };
    if !own.is_granted() {
        return if is_own_claim(cx, &theirs.id) {
            Response::Busy
        } else {
            Response::Free
        };
    }

    let user = theirs.user.as_deref();
    let evicts = match theirs.stage {
        Stage::Waiting => own.contest(&mut cx.outbox, user, theirs.closes_old),
        // The client has abandoned its connection to this node.
        Stage::FailedOver if own.belongs_to(user) => {
            own.tell_holders(&mut cx.outbox, ClientIdEvent::Evicted);
            true
        }
        Stage::FailedOver | Stage::Granted => false,
    };
    if evicts {
        Response::Busy
    } else {
        Response::InUse
    }
}
