//! Lets the [model](crate::cluster::xa::model) copy, compare and hash a search for one branch.

use super::{Phase, Search};
use crate::cluster::xa::wire::Standing;
use packhorse_engine::mail::{XaQuery, XaRequest};
use packhorse_model::BrokerId;
use packhorse_txn::state::Verb;
use std::hash::{Hash, Hasher};

/// All that can differ between two searches of the model.
#[derive(PartialEq, Hash)]
struct Key<'a> {
    mode: u8,
    verb: Option<u8>,
    phase: Phase,
    answered: Vec<&'a BrokerId>,
    found: Vec<&'a (Standing, BrokerId)>,
    begun_at: Vec<&'a BrokerId>,
    answer: &'a Option<String>,
    flags: [bool; 5],
}

impl Search {
    fn key(&self) -> Key<'_> {
        // The pattern is exhaustive, so that a new field cannot be left out by mistake.
        let Search {
            request,
            phase,
            answered,
            found,
            begun_at,
            answer,
            must_fail,
            is_answered_early,
            is_lost,
            is_lost_here,
            is_storing,
            deadline_ms: _,
            calls: _,
            page: _,
            cursors: _,
            is_witness: _,
            is_logged: _,
        } = self;

        Key {
            mode: request.mode as u8,
            verb: self.verb().map(|verb| verb as u8),
            phase: *phase,
            answered: answered.iter().collect(),
            found: found.iter().collect(),
            begun_at: begun_at.iter().collect(),
            answer,
            flags: [
                *must_fail,
                *is_answered_early,
                *is_lost,
                *is_lost_here,
                *is_storing,
            ],
        }
    }

    /// Returns the request's verb, or `None` for a report of dropped work.
    pub(in crate::cluster::xa) fn verb(&self) -> Option<Verb> {
        match self.request.query {
            XaQuery::Branch { verb, .. } => Some(verb),
            _ => None,
        }
    }
}

impl PartialEq for Search {
    fn eq(&self, other: &Search) -> bool {
        self.key() == other.key()
    }
}

impl Hash for Search {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

impl Clone for Search {
    fn clone(&self) -> Search {
        let query = match &self.request.query {
            XaQuery::Branch { xid, verb, start } => XaQuery::Branch {
                xid: xid.clone(),
                verb: *verb,
                start: start.clone(),
            },
            XaQuery::WorkDropped(xid) => XaQuery::WorkDropped(xid.clone()),
            query => panic!("the model makes no {query:?}"),
        };

        Search {
            request: XaRequest {
                user: self.request.user.clone(),
                query,
                ..self.request
            },
            calls: self.calls.clone(),
            answered: self.answered.clone(),
            found: self.found.clone(),
            begun_at: self.begun_at.clone(),
            page: self.page.clone(),
            cursors: self.cursors.clone(),
            answer: self.answer.clone(),
            ..*self
        }
    }
}
