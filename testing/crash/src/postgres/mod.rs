//! Brokers whose store is PostgreSQL: holders, standbys and clients that fail over between them.

mod campaign;
mod jms;
mod process;

pub use campaign::{Plan, run};
pub use jms::Jms;
pub use process::{Process, await_holder};

use packhorse_postgres::Postgres;
use std::cell::RefCell;
use std::rc::Rc;

thread_local! {
    static SERVER: RefCell<Option<Rc<Postgres>>> = const { RefCell::new(None) };
}

/// Runs scenarios that were written for the journal, with PostgreSQL as the store of each
/// [`Bench`](crate::transact::Bench). They must use one bench at a time.
pub fn run_scenarios(scenarios: &[fn()]) {
    let server = Postgres::start().expect("needs PostgreSQL");
    SERVER.set(Some(Rc::new(server)));
    for scenario in scenarios.iter() {
        scenario();
    }
    SERVER.take();
}

/// Returns the server of [`run_scenarios`], emptied.
pub(crate) fn fresh_server() -> Option<Rc<Postgres>> {
    SERVER.with_borrow(Clone::clone).inspect(|server| {
        await_no_sessions(server);
        server.query("DROP SCHEMA IF EXISTS packhorse CASCADE");
    })
}

/// Frees all leases, which spares a test the wait after it has killed the holders.
pub(crate) fn expire_leases(server: &Postgres) {
    await_no_sessions(server);
    server.query("DO $$ BEGIN UPDATE packhorse.node SET holder = NULL; EXCEPTION WHEN undefined_table THEN END $$");
}

/// Waits until the brokers' database sessions have ended. A killed broker's last statement, such as a claim, may still
/// be running.
fn await_no_sessions(server: &Postgres) {
    server.until("SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'packhorse'");
}
