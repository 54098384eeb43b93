//! For each invariant, histories that violate only that invariant, and near misses that violate
//! none.

mod accounting;
mod atomicity;
mod bounds;
mod commit_order;
mod counts;
mod damaged_on_purpose;
mod dead_letters;
mod duplicate;
mod early;
mod lost;
mod not_here;
mod order;
mod outcomes;
mod phantom;
mod place;
mod prepared;
mod priorities;
mod retention;
mod several_brokers;
mod silent_duplicate;
mod stuck;
mod subscriptions;

use super::story::*;
use packhorse_history::{Counters, Event, MessageId, XaVerb};

const NOTHING: [(&str, u64); 0] = [];

/// Two consumers with credit for 10 each, in processes 1 and 2.
fn two_consumers() -> Story {
    let story = Story::of(3).at(1, 1, attach(1)).at(1, 1, credit(1, 10));
    story.at(1, 2, attach(2)).at(1, 2, credit(2, 10))
}
