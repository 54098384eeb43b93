//! What the model does not cover: restored logs, lineages and routes.

use packhorse_lane::wire::{Conflict, Request, Response, Wire};
use packhorse_lane::{Action, Lineage, Route, Target};
use packhorse_model::{BrokerId, QueueId};

#[test]
fn a_restored_end_is_refused_and_changes_nothing() {
    for (epoch, used, issued, conflict) in [
        (5, 5, 10, Conflict::SourceOlder),
        (6, 5, 9, Conflict::SourceOlder),
        (6, 4, 99, Conflict::SourceOlder),
        (7, 6, 1, Conflict::TargetOlder),
    ] {
        let before = Target::recover(5, vec![(5, 10)]);
        let mut target = before.clone();
        let mut out = Vec::new();
        target.handle(
            Request::Propose {
                epoch,
                used,
                issued,
            },
            &mut out,
        );
        assert_eq!(out, [Action::Send(Response::Conflict { epoch, conflict })]);
        assert_eq!(target, before);
    }
}

#[test]
fn copies_of_a_lineage_do_not_descend_from_each_other() {
    let mut original = Lineage::default();
    original.begin(1);
    let mut copy = original.clone();
    original.begin(2);
    copy.begin(3);
    assert!(original.descends_from(1) && copy.descends_from(1));
    assert!(!copy.descends_from(original.current()) && !original.descends_from(copy.current()));
}

#[test]
fn a_route_stays_bounded_and_remembers_origin() {
    let broker = |n| BrokerId([n; 16]);
    let mut route = Route::new(broker(0), QueueId(7));
    for n in (1..=255).chain([0, 255]) {
        route.extend(broker(n), 3);
    }

    assert_eq!(route.encode().len(), Route::MAX_BYTES);
    assert_eq!(route.transfers(), u8::MAX);
    assert_eq!(
        [0, 1, 255].map(|n| route.hops_to(broker(n))),
        [Some(0), None, Some(3)]
    );
    assert!(route.is_origin(broker(0), QueueId(7)) && !route.is_origin(broker(0), QueueId(8)));
}
