//! Successive writers under one lease.

use crate::node::database;
use packhorse_postgres::Postgres;
use packhorse_sql::{Connection, Fence, Lease, block_on};

#[test]
#[ignore = "needs PostgreSQL"]
fn a_block_is_applied_although_the_previous_writer_stopped_during_its_own() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let database = database(&server);
    let lease = Lease::acquire(&database, "a").unwrap();
    let node = block_on(async {
        let mut observer = Connection::new(&database, "test");
        observer
            .query("SELECT pg_advisory_lock(1)::text", &[])
            .await
            .unwrap();
        let is_waiting = async {
            let sql =
                "SELECT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory' AND NOT granted)";
            while !observer
                .query_one(sql, &[])
                .await
                .unwrap()
                .get::<_, bool>(0)
            {}
        };
        let mut stopped = Fence::new(&lease);
        tokio::select! {
            result = stopped.commit("SELECT packhorse.fence($1, $2, $3), pg_advisory_xact_lock(1)", &[], |_| {}) => {
                panic!("the block did not wait: {result:?}")
            }
            () = is_waiting => {}
        }
        observer
            .query("SELECT pg_advisory_unlock(1)", &[])
            .await
            .unwrap();

        let seal = "SELECT packhorse.record_migration($1, $2, $3, 'sealed', gen_random_uuid(), gen_random_uuid())";
        Fence::new(&lease).commit(seal, &[], |_| {}).await.unwrap();
        observer
            .query_one("SELECT state FROM packhorse.node", &[])
            .await
    });
    assert_eq!(node.unwrap().get::<_, &str>(0), "sealed");
}
