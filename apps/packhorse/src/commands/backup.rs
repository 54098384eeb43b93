//! `packhorse backup`: stores a consistent copy of a running broker's data directory, or of those
//! of a whole cluster, and verifies it.

use crate::client::coverage::Coverage;
use crate::client::http::{Method, download};
use crate::client::options::Online;
use crate::client::url::encode;
use crate::commands::journal::expand;
use crate::commands::journal::report::{self, DAMAGED, progress};
use crate::output::meter::Meter;
use crate::output::{escape, fail};
use crate::{CommandResult, End};
use clap::Args;
use packhorse_disk::{CopyError, Destination, Findings, StoppedStore};
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Barrier;

const BACKUP: &str = "/api/v1/backup";
const STATUS: &str = "/api/v1/status";

#[derive(Args)]
pub(crate) struct Backup {
    /// New or empty directory on this machine; to restore, serve a copy of it with --data, and start its bridges
    dir: PathBuf,
    #[command(flatten)]
    online: Online,
}

pub(crate) fn run(Backup { dir, online }: &Backup) -> CommandResult {
    let dir = expand(dir);
    if online.scope.covers_cluster() {
        return back_up_cluster(online, &dir);
    }

    let findings = begin(online, &online.scope.apply(BACKUP), &dir)?.finish()?;
    report::print(&findings, "backed up", online.json);
    if !online.scope.is_given()
        && let Ok(coverage) = Coverage::fetch(online, STATUS)
    {
        coverage.warn_of_other_nodes("backup");
    }
    check_intact(&findings)
}

/// A backup whose content the broker has fixed.
struct Transfer {
    dir: PathBuf,
    target: Destination,
    stream: Box<dyn Read>,
}

fn not_made(error: CopyError) -> End {
    End::Refused(format!("no backup was made: {error}"))
}

fn begin(online: &Online, path: &str, dir: &Path) -> Result<Transfer, End> {
    let target = Destination::create(dir, None).map_err(not_made)?;
    let stream = Box::new(download(online, &Method::POST, path)?);
    Ok(Transfer {
        dir: dir.into(),
        target,
        stream,
    })
}

impl Transfer {
    /// Stores and verifies the backup.
    fn finish(self) -> Result<Findings, End> {
        let mut meter = Meter::new();
        let show = &mut |done: u64, total: u64| {
            meter.show(|| format!("copying: {} of {} MiB", done >> 20, total >> 20))
        };
        self.target.receive(self.stream, show).map_err(not_made)?;

        StoppedStore::open(&self.dir)
            .and_then(|mut store| store.verify(&mut progress()))
            .map_err(|error| {
                End::Refused(format!(
                    "the backup in {} cannot be verified: {error}",
                    self.dir.display()
                ))
            })
    }
}

fn check_intact(findings: &Findings) -> CommandResult {
    if findings.is_damaged() {
        let text = "the backup is complete but damaged, and the data directory probably is too; check both disks";
        return Err(fail(DAMAGED, text));
    }
    Ok(())
}

/// Backs up all nodes at once, so that as few messages as possible change nodes in between.
fn back_up_cluster(online: &Online, dir: &Path) -> CommandResult {
    if dir
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_some())
    {
        return Err(End::Refused(format!(
            "no backup was made: {} must be new or empty",
            dir.display()
        )));
    }

    let before = Coverage::fetch(online, STATUS)?;
    let nodes = before.nodes();
    let all_begun = Barrier::new(nodes.len() + 1);
    let back_up = |node: &str| {
        let path = format!("{BACKUP}?node={}", encode(node));
        let transfer = begin(online, &path, &dir.join(directory_name(node)));
        all_begun.wait();
        transfer?.finish()
    };

    let results = std::thread::scope(|scope| {
        let threads = Vec::from_iter(nodes.iter().map(|node| scope.spawn(|| back_up(node))));
        all_begun.wait();
        if let Ok(after) = Coverage::fetch(online, STATUS) {
            after.warn_of_transfers(&before, "backup");
        }
        Vec::from_iter(
            threads
                .into_iter()
                .map(|thread| thread.join().expect("a backup does not panic")),
        )
    });
    conclude(online, &nodes, results)
}

/// Returns a node's name as one component of a path.
fn directory_name(node: &str) -> String {
    let name = node.replace('%', "%25").replace('/', "%2F");
    match name.strip_prefix('.') {
        Some(rest) => format!("%2E{rest}"),
        None => name,
    }
}

/// Prints each node's result, and fails unless all are complete and intact.
fn conclude(online: &Online, nodes: &[&str], results: Vec<Result<Findings, End>>) -> CommandResult {
    let mut stored = Vec::new();
    let mut documents = Vec::new();
    let mut missing = Vec::new();
    for (node, result) in nodes.iter().zip(results) {
        match result {
            Ok(findings) => {
                if !online.json {
                    report::print(
                        &findings,
                        &format!("node {}: backed up", escape(node)),
                        online.json,
                    );
                }
                documents.push(json!({ "node": node, "result": report::document(&findings) }));
                stored.push(findings);
            }
            Err(End::Refused(why) | End::Unreachable(why)) => {
                missing.push(format!("node {node} ({why})"));
                documents.push(json!({ "node": node, "error": why }));
            }
            Err(other) => return Err(other),
        }
    }

    if online.json {
        outln!(
            "{}",
            json!({ "complete": missing.is_empty(), "nodes": documents })
        );
    }
    if !missing.is_empty() {
        return Err(End::Refused(format!(
            "the backup lacks {}",
            missing.join(", ")
        )));
    }
    stored.iter().try_for_each(check_intact)
}
