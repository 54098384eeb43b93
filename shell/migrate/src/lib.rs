//! Moves a stopped broker from one store to another.
//!
//! The target is marked incomplete, filled and verified. Then the source is sealed, and last the
//! target is activated. So at most one of them can be served at any time, and running again
//! finishes an interrupted migration.
//!
//! This crate owns that sequence, for any pair of stores. A [`Location`] names a store,
//! and [`Progress`] reports each step. Start reading at [`migrate`]. It claims each store as a
//! `Side` and opens it as a `Session`, reads the source's state into a `Snapshot`, and has
//! `export.rs` pass every message to the `Target`.

mod export;
mod session;
mod side;
mod snapshot;
mod target;

pub use packhorse_sql::{Error, ErrorKind};
pub use side::Location;

use export::Item;
use packhorse_store::{Importer, Migration, Phase};
use session::Session;
use side::Side;
use snapshot::Snapshot;
use target::Target;

/// The step that a migration is at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The source is being opened.
    Reading,
    /// Messages are being written to the target.
    Copying(Tally),
    /// Messages are being read back from the target.
    Verifying(Tally),
    /// The source is being sealed.
    Sealing,
    /// The target is being activated.
    Activating,
    /// Something stays behind.
    Warning(String),
}

/// Counts messages, including those that prepared branches add.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Messages so far.
    pub messages: u64,
    /// Bytes of content so far.
    pub bytes: u64,
    /// Messages in the store.
    pub total: u64,
}

/// Migrates a broker. Returns what was copied, or `None` if an earlier run had already sealed the
/// source.
///
/// # Errors
/// Either store is in use, unsuitable or failing. The source stays usable unless it was sealed.
pub fn migrate(
    from: &Location,
    to: &Location,
    report: &mut dyn FnMut(Progress),
) -> Result<Option<Tally>, Error> {
    from.check_exists()?;
    let source = Side::claim(from)?;
    let target = Side::claim(to)?;
    let source_record = source.migration()?;
    let target_record = target.migration()?;

    let (migration, tally) = match source_record {
        Some(record) if record.phase != Phase::Active => {
            let migration = resume(record, target_record, from, to)?;
            (migration, None)
        }
        _ => {
            let (migration, tally) = copy(&source, &target, to, report)?;

            report(Progress::Sealing);
            source.record(Migration {
                phase: Phase::Sealed,
                ..migration
            })?;
            (migration, Some(tally))
        }
    };

    report(Progress::Activating);
    target.record(Migration {
        phase: Phase::Active,
        ..migration
    })?;

    let rows = source.stranded_outbox_rows()?;
    if rows > 0 {
        report(Progress::Warning(format!(
            "{rows} rows stay in packhorse.outbox until a node serves that database"
        )));
    }
    Ok(tally)
}

/// Takes the record of a source that is not active. Returns the target's record, if the source was
/// sealed by a migration to that target.
fn resume(
    source: Migration,
    target: Option<Migration>,
    from: &Location,
    to: &Location,
) -> Result<Migration, Error> {
    if source.phase != Phase::Sealed {
        return Err(ErrorKind::Data.error(format!(
            "{from} is incomplete; finish the migration into it first"
        )));
    }

    match target {
        Some(copy) if copy.id == source.id && copy.phase != Phase::Sealed => Ok(copy),
        _ => Err(ErrorKind::Data.error(format!(
            "{from} is sealed: it was migrated to a store other than {to}"
        ))),
    }
}

/// Fills the target and verifies it.
fn copy(
    source: &Side,
    target: &Side,
    to: &Location,
    report: &mut dyn FnMut(Progress),
) -> Result<(Migration, Tally), Error> {
    report(Progress::Reading);
    let mut original = source.open(None)?;
    let migration = Migration {
        phase: Phase::Incomplete,
        broker: original.predecessor().broker,
        id: uuid::Uuid::new_v4().as_u128(),
    };

    // An incomplete or sealed target may be overwritten, but only by the broker whose data it has.
    let stale = target
        .migration()?
        .filter(|earlier| earlier.phase != Phase::Active);
    let is_available = match stale {
        Some(stale) => stale.broker == migration.broker,
        None => target.is_empty()?,
    };
    if !is_available {
        return Err(ErrorKind::Config.error(format!(
            "{to} already holds a broker's data; choose an empty target"
        )));
    }

    let is_returning = stale.is_some_and(|stale| stale.phase == Phase::Sealed);
    copy_users(source, target, is_returning, report)?;
    target.record(migration)?;

    let mut snapshot = Snapshot::read(&mut original);
    snapshot.prepare_move(source.backup_id()?.as_deref());

    let emptied = target.open(Some(original.predecessor()))?;
    let mut importer = Importer::begin(Target::new(emptied), &snapshot.facts)?;
    let (digest, tally) = export::walk(&mut original, &snapshot, &mut |item, tally| {
        report(Progress::Copying(tally));
        match item {
            Item::Large(op) => importer.target().add_large(op),
            Item::Entry(entry, bytes) => importer.add_entry(entry.clone(), bytes),
            Item::Work(txn, queue, work, bytes) => {
                importer.add_work(txn, queue, work.clone(), bytes)
            }
        }
    })?;
    importer.finish(snapshot.facts)?.close()?;
    original.close()?;

    if read_digest(target.open(None)?, report)? != digest {
        return Err(ErrorKind::Failed.error(format!(
            "the copy in {to} differs from the source, which remains in use"
        )));
    }
    Ok((migration, tally))
}

/// Reads the whole store back, closes it, and returns its digest.
fn read_digest(
    mut store: Session,
    report: &mut dyn FnMut(Progress),
) -> Result<snapshot::Digest, Error> {
    let snapshot = Snapshot::read(&mut store);
    let (digest, _) = export::walk(&mut store, &snapshot, &mut |_, tally| {
        report(Progress::Verifying(tally));
        Ok(())
    })?;

    store.close()?;
    Ok(digest)
}

/// The target's own users are kept, unless they are only what this broker left behind when it moved
/// out.
fn copy_users(
    source: &Side,
    target: &Side,
    is_returning: bool,
    report: &mut dyn FnMut(Progress),
) -> Result<(), Error> {
    let Some(users) = source.users()? else {
        return Ok(());
    };

    let has_no_other_users = target.users()?.is_none_or(|existing| existing == users);
    if has_no_other_users || (is_returning && !target.has_peers()?) {
        return target.set_users(&users);
    }

    report(Progress::Warning(
        "users were not copied, because the target has its own".into(),
    ));
    Ok(())
}
