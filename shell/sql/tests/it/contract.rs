//! The contract of all stores. The rules run as different nodes of one database, which also shows
//! that nodes are apart.

use crate::node::{Node, database};
use packhorse_postgres::Postgres;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

#[test]
#[ignore = "needs PostgreSQL"]
fn the_store_passes_the_contract() {
    check_contract(None);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_paged_store_passes_the_contract() {
    check_contract(Some(16));
}

fn check_contract(page_entries: Option<u64>) {
    let server = Postgres::start_with(&["max_connections=300", "bytea_output=escape"])
        .expect("needs PostgreSQL");
    let rules = Mutex::new(packhorse_store::contract_tests!(list of Node).into_iter());
    let failed = Mutex::new(Vec::new());
    let database = database(&server);
    let next_rule = || rules.lock().unwrap().next();
    let work = || {
        while let Some((name, rule)) = next_rule() {
            let mut names = (0..).map(|number| format!("{name} {number}"));
            let mut make =
                |shards| Node::open_paged(&database, &names.next().unwrap(), shards, page_entries);
            if catch_unwind(AssertUnwindSafe(|| rule(&mut make))).is_err() {
                failed.lock().unwrap().push(name);
            }
        }
    };
    std::thread::scope(|scope| (0..3).for_each(|_| drop(scope.spawn(work))));
    assert_eq!(failed.into_inner().unwrap(), [""; 0]);
}
