//! The catalog's log as a table.

use crate::node::database;
use packhorse_catalog::contract::{self, Logs, NODES};
use packhorse_catalog::log::{LogEvent, LogRequest};
use packhorse_catalog::{Command, Kind, State};
use packhorse_lane::wire::Wire;
use packhorse_postgres::Postgres;
use packhorse_sql::{CatalogLog, Database, ErrorKind, Lease};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const KEPT_ENTRIES: u32 = 8;
const TIMEOUT: Duration = Duration::from_secs(60);
/// Long enough for two polls of the log.
const QUIET_MS: u64 = 1_300;

#[expect(clippy::disallowed_methods, reason = "the log runs in real time")]
fn pause(ms: u64) {
    std::thread::sleep(Duration::from_millis(ms));
}

/// A node's log, and the state that its events have built.
pub(crate) struct Member {
    node: usize,
    lease: Lease,
    log: CatalogLog,
    events: Receiver<LogEvent>,
    state: State,
}

impl Member {
    fn start(node: usize, lease: Lease) -> Member {
        let (sender, events) = channel();
        let on_event = move |event| drop(sender.send(event));
        let log = CatalogLog::start(&lease, KEPT_ENTRIES, on_event, |_, _| {}).unwrap();
        Member {
            node,
            lease,
            log,
            events,
            state: State::default(),
        }
    }

    /// Opens the log, and founds it if it is missing.
    pub(crate) fn open(node: usize, lease: Lease) -> Member {
        let member = Member::start(node, lease);
        member.log.request(LogRequest::Open {
            node: contract::node_id(node),
            name: contract::node_name(node),
            is_restored: false,
            applied: Default::default(),
        });

        let first =
            State::default().refounded(7, &create("first"), packhorse_catalog::Lease::DEFAULT);
        member.log.request(LogRequest::Found(first.encode().into()));
        member
    }

    fn join(server: &Postgres, node: usize) -> Member {
        let mut member = Member::open(node, seize(&database(server), node));
        member.await_queue("first");
        member
    }

    pub(crate) fn propose(&self, queue: &str) {
        let name = contract::node_name(self.node);
        let command = create(queue).add_node(contract::node_id(self.node), &name);
        let proposal = contract::proposal(&self.state, self.node, command);
        self.log
            .request(LogRequest::Propose(proposal.encode().into()));
    }

    fn has_queue(&mut self, queue: &str) -> bool {
        for event in self.events.try_iter() {
            match event {
                LogEvent::Snapshot(bytes) => self.state = State::decode(&bytes).unwrap(),
                LogEvent::Entries(entries) => {
                    for entry in entries {
                        self.state.apply(&entry.bytes).unwrap();
                    }
                }
                _ => {}
            }
        }
        self.state.get(Kind::Queue, queue).is_some()
    }

    pub(crate) fn await_queue(&mut self, queue: &str) {
        until(queue, || {
            assert_eq!(self.lease.end(), None);
            self.has_queue(queue)
        });
    }

    fn await_fence(&self) {
        until("the end of the lease", || self.lease.end().is_some());
        assert_eq!(self.lease.end().unwrap().kind, ErrorKind::Fenced);
    }
}

fn until(what: &str, mut is_met: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is_met() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
        pause(2);
    }
}

fn seize(database: &Database, node: usize) -> Lease {
    Lease::seize(database, &contract::node_name(node)).unwrap()
}

fn create(queue: &str) -> Command {
    Command::new().put(Kind::Queue, queue, "")
}

struct Tables {
    database: Database,
    members: [Option<Member>; NODES],
}

impl Logs for Tables {
    fn start(&mut self, node: usize) {
        self.members[node] = Some(Member::start(node, seize(&self.database, node)));
    }

    fn kill(&mut self, node: usize) {
        self.members[node] = None;
    }

    fn request(&mut self, node: usize, request: LogRequest) {
        self.members[node].as_ref().unwrap().log.request(request);
    }

    fn poll(&mut self, node: usize) -> Vec<LogEvent> {
        let member = self.members[node].as_ref().unwrap();
        assert_eq!(member.lease.end(), None);
        member.events.try_iter().collect()
    }

    fn pass(&mut self, ms: u64) {
        pause(ms);
    }

    fn needs_majority(&self) -> bool {
        false
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_table_keeps_the_contract_of_a_log_and_is_compacted() {
    let server = Postgres::start().expect("needs PostgreSQL");
    contract::run(&mut Tables {
        database: database(&server),
        members: Default::default(),
    });

    assert_eq!(
        server.query("SELECT count(*) < max(number) / 2 FROM packhorse.catalog_entry"),
        ["t"]
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_running_node_catches_up_across_compacted_entries() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let proxy = server.proxy();
    let mut a = Member::join(&server, 0);
    let mut b = Member::open(1, seize(&Database::parse(&proxy.url()).unwrap(), 1));
    b.await_queue("first");

    proxy.withhold(packhorse_postgres::Withheld::Request, "delayed");
    b.propose("delayed");
    until("the lost request", || proxy.has_struck());
    for number in 0..4 * KEPT_ENTRIES {
        a.propose(&number.to_string());
        a.await_queue(&number.to_string());
    }

    a.await_queue("delayed");
    b.await_queue("delayed");
    until("equal states", || b.has_queue("0") && a.state == b.state);
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_replaced_holder_appends_nothing() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let replaced = Member::join(&server, 0);
    let _successor = seize(&database(&server), 0);

    replaced.propose("late");
    replaced.await_fence();
    assert_eq!(
        server.query("SELECT count(*) FROM packhorse.catalog_entry"),
        ["1"]
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn one_of_several_nodes_steps_down_if_another_entry_has_taken_the_place_of_its_last() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let _other = seize(&database(&server), 1);
    let mut member = Member::join(&server, 0);
    member.propose("lost");
    member.await_queue("lost");

    server.query("UPDATE packhorse.catalog_entry SET id = DEFAULT, proposal = '' WHERE number = 2");
    member.propose("later");
    member.await_fence();
    assert_eq!(
        server.query("SELECT max(number) FROM packhorse.catalog_entry"),
        ["2"]
    );
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_entry_that_is_visible_but_not_replicated_is_reported_to_no_node() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let replica = server.replica();
    server.set("synchronous_standby_names", "*");
    let [mut a, mut b] = [0, 1].map(|node| Member::join(&server, node));

    replica.stop();
    a.propose("unsafe");
    server.until(
        "SELECT count(pg_cancel_backend(pid)) > 0 FROM pg_stat_activity
         WHERE wait_event = 'SyncRep' AND application_name LIKE 'packhorse catalog%'",
    );
    server.until("SELECT count(*) > 0 FROM packhorse.catalog_entry WHERE proposal <> ''");
    pause(QUIET_MS);
    assert!(!a.has_queue("unsafe") && !b.has_queue("unsafe"));

    replica.launch();
    a.await_queue("unsafe");
    b.await_queue("unsafe");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_log_is_founded_only_after_the_last_older_holder_is_fenced() {
    let server = Postgres::start().expect("needs PostgreSQL");
    let older = seize(&database(&server), 1);
    server.query("UPDATE packhorse.run SET follows_log = false");
    let mut member = Member::open(0, seize(&database(&server), 0));
    pause(QUIET_MS);
    assert!(!member.has_queue("first"));

    // The holder renews less often than this, so it seems to be silent.
    server.query("UPDATE packhorse.node SET lease_ms = 100 WHERE name = 'b'");
    member.await_queue("first");
    until("the end of the lease", || older.end().is_some());
}
