//! Migrations between a real journal and a real PostgreSQL server.

#[path = "../../../sql/tests/it/sample.rs"]
mod sample;

use packhorse_disk::{DiskStore, Safeguards};
use packhorse_migrate::{Location, Progress, migrate};
use packhorse_postgres::Postgres;
use packhorse_sql::{Database, LeaseOptions, SqlStore, Standby};
use packhorse_store::{Store, UncleanExit};
use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::{Arc, Mutex};
use std::time::Instant;

/// A child that one test forks would briefly inherit the other's journal lock.
static SERIAL: Mutex<()> = Mutex::new(());

/// Opens a store as `serve` does. Returns the result of `work`, or the exit code.
fn serve<T>(
    location: &Location,
    work: impl FnOnce(&mut dyn Store, &dyn Fn()) -> T,
) -> Result<T, u8> {
    match location {
        Location::Journal(dir) => {
            let mut options =
                packhorse_disk::OpenOptions::new(dir, 1, uuid::Uuid::new_v4().as_u64_pair().0);
            options.segment_bytes = 1 << 20;
            let (store, mut shards, _) = DiskStore::open(
                Instant::now(),
                &options,
                Safeguards::default(),
                Arc::new(|_| {}),
                UncleanExit::Crash,
            )
            .map_err(|error| error.exit_code())?;
            let result = work(&mut shards[0], &|| store.settle().unwrap());
            store.shutdown().unwrap();
            Ok(result)
        }
        Location::Postgres(database, node) => {
            let mut standby = Standby::connect(database, node, LeaseOptions::default()).unwrap();
            let lease = standby.poll().map_err(|error| error.exit_code())?.unwrap();
            let (store, mut shards, _) =
                SqlStore::open(&lease, packhorse_sql::OpenOptions::new(1), Arc::new(|_| {}))
                    .unwrap();
            let result = work(&mut shards[0], &|| store.settle().unwrap());
            store.shutdown().unwrap();
            lease.release().unwrap();
            Ok(result)
        }
    }
}

/// Stops a migration when it reaches `step`.
fn interrupt(from: &Location, to: &Location, step: &Progress) {
    let mut report = |progress| {
        if discriminant(&progress) == discriminant(step) {
            resume_unwind(Box::new(()));
        }
    };
    let result = catch_unwind(AssertUnwindSafe(|| migrate(from, to, &mut report)));
    assert!(
        result.as_ref().is_err_and(|panic| panic.is::<()>()),
        "{step:?} was not reached: {result:?}"
    );
}

fn node(server: &Postgres, name: &str) -> Location {
    let url = format!(
        "postgres://packhorse@/packhorse?host={}&port={}&connect_timeout=60",
        server.dir().display(),
        server.port()
    );
    Location::Postgres(Database::parse(&url).unwrap(), name.into())
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_migration_that_stops_at_any_step_leaves_one_usable_store_and_can_be_finished_on_postgres() {
    let _serial = SERIAL.lock();
    let server = Postgres::start().expect("needs PostgreSQL");
    let dir = tempfile::tempdir().unwrap();
    let journal = Location::Journal(dir.path().into());
    let postgres = node(&server, "a");
    serve(&journal, |store, settle| sample::write(store, settle)).unwrap();
    let identity = |location| {
        serve(location, |store, _| {
            (store.broker(), store.run(), store.started_at_ms())
        })
    };

    for (from, to) in [(&journal, &postgres), (&postgres, &journal)] {
        for step in [
            Progress::Copying(Default::default()),
            Progress::Verifying(Default::default()),
            Progress::Sealing,
        ] {
            interrupt(from, to, &step);
            assert_eq!(
                [from, to].map(|store| identity(store).err()),
                [None, Some(65)],
                "{step:?}"
            );
        }
        let before = identity(from).unwrap();
        interrupt(from, to, &Progress::Activating);
        assert_eq!(
            [from, to].map(|store| identity(store).err()),
            [Some(65), Some(65)]
        );
        assert_eq!(
            migrate(from, &node(&server, "other"), &mut drop)
                .unwrap_err()
                .exit_code(),
            65
        );
        for _ in 0..2 {
            assert_eq!(migrate(from, to, &mut drop), Ok(None));
        }
        let after = identity(to).unwrap();
        assert!(
            after.0 == before.0 && after.1 > before.1 && after.2 >= before.2,
            "{before:?} became {after:?}"
        );
        assert_eq!(identity(from), Err(65));
    }
    serve(&journal, |store, settle| sample::check(store, settle)).unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_migration_takes_moved_messages_from_where_they_are() {
    let _serial = SERIAL.lock();
    let server = Postgres::start().expect("needs PostgreSQL");
    let dir = tempfile::tempdir().unwrap();
    let journal = Location::Journal(dir.path().into());
    let postgres = node(&server, "a");
    let write = |store: &mut dyn Store, settle: &dyn Fn()| sample::write_with_moved(store, settle);
    serve(&postgres, write).unwrap();

    migrate(&postgres, &journal, &mut drop).unwrap();
    migrate(&journal, &postgres, &mut drop).unwrap();

    let check = |store: &mut dyn Store, settle: &dyn Fn()| {
        sample::check_against(store, settle, |model| {
            sample::write_with_moved(model, || {})
        });
    };
    serve(&postgres, check).unwrap();
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_migration_keeps_shared_bodies_and_never_overwrites_another_broker() {
    let _serial = SERIAL.lock();
    let server = Postgres::start().expect("needs PostgreSQL");
    let dir = tempfile::tempdir().unwrap();
    let [first, second, missing] =
        ["first", "second", "missing"].map(|name| Location::Journal(dir.path().join(name)));
    for journal in [&first, &second] {
        serve(journal, |store, settle| sample::write(store, settle)).unwrap();
    }
    let postgres = node(&server, "a");
    let unknown = node(&server, "b");
    let refusal = |from, to| migrate(from, to, &mut drop).unwrap_err().exit_code();
    assert_eq!(
        [refusal(&missing, &postgres), refusal(&postgres, &missing)],
        [64, 64]
    );
    assert_eq!(serve(&first, |_, _| refusal(&first, &postgres)), Ok(66));

    let users_file = |name| dir.path().join(name).join("users.toml");
    ["first", "second"]
        .into_iter()
        .for_each(|name| std::fs::write(users_file(name), name).unwrap());
    assert_eq!(
        migrate(&first, &postgres, &mut drop)
            .unwrap()
            .unwrap()
            .messages,
        21
    );
    assert_eq!(
        server
            .query("SELECT count(*), count(DISTINCT body) FROM packhorse.ref WHERE sequence >= 8"),
        ["6|2"]
    );
    for (from, to) in [
        (&second, &postgres),
        (&postgres, &second),
        (&second, &first),
        (&unknown, &missing),
    ] {
        assert_eq!(refusal(from, to), 64, "{from} to {to}");
    }
    assert!(!dir.path().join("missing").exists());
    serve(&postgres, |store, settle| sample::check(store, settle)).unwrap();

    let mut steps = Vec::new();
    migrate(&second, &unknown, &mut |step| steps.push(step)).unwrap();
    assert!(
        steps
            .iter()
            .any(|step| matches!(step, Progress::Warning(text) if text.contains("users")))
    );
    server.query("UPDATE packhorse.ref SET bytes = 'x' WHERE sequence = 1");
    let error = migrate(&postgres, &missing, &mut drop).unwrap_err();
    assert!(
        error.exit_code() == 65 && error.text.starts_with("message 1 of queue"),
        "{error}"
    );
    assert_eq!(serve(&postgres, |_, _| ()), Ok(()));
    assert_eq!(
        std::fs::read_to_string(users_file("missing")).unwrap(),
        "first"
    );
}
