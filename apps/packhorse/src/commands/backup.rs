//! `packhorse backup`: stores a consistent copy of a running broker's data directory, and verifies
//! it.

use crate::client::http::{Method, download};
use crate::client::options::Online;
use crate::commands::journal::expand;
use crate::commands::journal::report::{self, DAMAGED, progress};
use crate::output::fail;
use crate::output::meter::Meter;
use crate::{CommandResult, End};
use clap::Args;
use packhorse_disk::{CopyError, Destination, StoppedStore};
use std::path::PathBuf;

#[derive(Args)]
pub(crate) struct Backup {
    /// New or empty directory on this machine; to restore, serve a copy of it with --data, and start its bridges
    dir: PathBuf,
    #[command(flatten)]
    online: Online,
}

pub(crate) fn run(Backup { dir, online }: &Backup) -> CommandResult {
    let dir = expand(dir);
    let failed = |error: CopyError| End::Refused(format!("no backup was made: {error}"));
    let target = Destination::create(&dir, None).map_err(failed)?;

    let mut meter = Meter::new();
    let show = &mut |done: u64, total: u64| {
        meter.show(|| format!("copying: {} of {} MiB", done >> 20, total >> 20))
    };
    let stream = download(online, &Method::POST, "/api/v1/backup")?;
    target.receive(stream, show).map_err(failed)?;

    let findings = StoppedStore::open(&dir)
        .and_then(|mut store| store.verify(&mut progress()))
        .map_err(|error| {
            End::Refused(format!(
                "the backup in {} cannot be verified: {error}",
                dir.display()
            ))
        })?;

    report::print(&findings, "backed up", online.json);
    if findings.is_damaged() {
        let text = "the backup is complete but damaged, and the data directory probably is too; check both disks";
        return Err(fail(DAMAGED, text));
    }
    Ok(())
}
