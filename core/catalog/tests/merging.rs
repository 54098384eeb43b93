//! Two nodes that exchange their changes end up with the same definitions.

use bytes::Bytes;
use packhorse_catalog::{Catalog, Change, Kind};
use packhorse_model::BrokerId;
use packhorse_store::Batch;

const A: BrokerId = BrokerId([1; 16]);
const B: BrokerId = BrokerId([2; 16]);

/// Defines the queue `q`, or deletes it if `value` is `None`.
fn change(catalog: &mut Catalog, wall_ms: u64, value: Option<&'static str>) {
    let value = value.map(Bytes::from);
    let record = catalog.draft(wall_ms, Kind::Queue, "q", value, Change::Explicit);
    catalog.merge(&mut Batch::default(), wall_ms, record, None);
}

fn replicate(source: BrokerId, from: &Catalog, to: &mut Catalog) {
    for record in from.page(0, &|_, _| false).definitions {
        to.merge(&mut Batch::default(), 0, record, Some(source));
    }
}

#[test]
fn a_deletion_wins_over_what_it_has_seen_even_if_its_clock_is_behind() {
    let mut a = Catalog::new(A);
    let mut b = Catalog::new(B);
    change(&mut a, 9_000, Some("settings"));
    replicate(A, &a, &mut b);
    assert_eq!(b.value(Kind::Queue, "q"), Some(&Bytes::from("settings")));

    change(&mut b, 1_000, None);
    replicate(A, &a, &mut b);
    replicate(B, &b, &mut a);

    assert_eq!(a.value(Kind::Queue, "q"), None);
    assert_eq!(a.digest(), b.digest());
}
