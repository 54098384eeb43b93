//! `packhorse backup`: stores a consistent copy of a running broker's data directory, or of those
//! of a whole cluster, drops what is left of removed messages, and verifies it.

use crate::client::coverage::Coverage;
use crate::client::http::{Method, call, download};
use crate::client::options::Online;
use crate::client::scope::Scope;
use crate::client::url::encode;
use crate::commands::journal::expand;
use crate::commands::journal::report::{self, DAMAGED, progress};
use crate::output::meter::Meter;
use crate::output::{escape, fail};
use crate::{CommandResult, End};
use clap::Args;
use packhorse_api::network::Hold;
use packhorse_disk::{CopyError, Destination, Findings, Rewrite, StoppedStore, rewrite_backup};
use serde_json::json;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

const BACKUP: &str = "/api/v1/backup";
const HOLDS: &str = "/api/v1/backup/holds";
const MAY_HAVE_ERASED: &str = "may still have the text of erased messages";

#[derive(Args)]
pub(crate) struct Backup {
    /// New or empty directory on this machine; to restore, serve a copy of it with --data, and start its bridges
    dir: PathBuf,
    /// Keep the broker's files as they are: faster, and needs less space, but they may have the text of erased messages
    #[arg(long)]
    no_rewrite: bool,
    #[command(flatten)]
    online: Online,
}

pub(crate) fn run(backup: &Backup) -> CommandResult {
    let online = &backup.online;
    let dir = expand(&backup.dir);
    if online.scope.covers_cluster() || (!online.scope.names_node() && is_in_cluster(online)) {
        return back_up_cluster(backup, &dir);
    }

    let stored = begin(online, &online.scope.apply(BACKUP), &dir)?.finish(backup)?;
    report::print(&stored.findings, "backed up", online.json);
    stored.check()
}

/// If the status is unavailable, the request for the backup gives the better error. A node of a
/// cluster refuses that request.
fn is_in_cluster(online: &Online) -> bool {
    Coverage::fetch(online).is_ok_and(|coverage| coverage.nodes().len() > 1)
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
    /// Stores, rewrites and verifies the backup.
    fn finish(self, backup: &Backup) -> Result<Stored, End> {
        let mut meter = Meter::new();
        let show = &mut |done: u64, total: u64| {
            meter.show(|| format!("copying: {} of {} MiB", done >> 20, total >> 20))
        };
        self.target.receive(self.stream, show).map_err(not_made)?;

        let dir = self.dir;
        let unverified = |error| {
            End::Refused(format!(
                "the backup in {} cannot be verified: {error}",
                dir.display()
            ))
        };
        let verify = || {
            StoppedStore::open(&dir)
                .and_then(|mut store| store.verify(&mut progress()))
                .map_err(unverified)
        };

        let mut rewrite_error = None;
        let findings = if backup.no_rewrite {
            verify()?
        } else {
            let seed = uuid::Uuid::new_v4().as_u64_pair().0;
            match rewrite_backup(&dir, seed, &mut progress()).map_err(unverified)? {
                Rewrite::Done(findings) | Rewrite::Damaged(findings) => findings,
                Rewrite::Failed(error) => {
                    rewrite_error = Some(error);
                    verify()?
                }
                Rewrite::OlderFormat => {
                    let mut findings = verify()?;
                    findings.warnings.push(format!(
                        "the broker is of an older version, so the backup {MAY_HAVE_ERASED}"
                    ));
                    findings
                }
            }
        };

        Ok(Stored {
            dir,
            findings,
            rewrite_error,
        })
    }
}

/// A backup that is complete.
struct Stored {
    dir: PathBuf,
    findings: Findings,
    /// Why it still has the broker's files as they were.
    rewrite_error: Option<CopyError>,
}

impl Stored {
    /// Fails unless the backup is intact, and was rewritten if that was tried.
    fn check(&self) -> CommandResult {
        if self.findings.is_damaged() {
            let text = format!(
                "the backup is complete but damaged, and the data directory probably is too; check \
                 both disks; it {MAY_HAVE_ERASED}"
            );
            return Err(fail(DAMAGED, &text));
        }
        if let Some(error) = &self.rewrite_error {
            return Err(End::Refused(format!(
                "the backup in {} is complete and intact, but {MAY_HAVE_ERASED}, because it could \
                 not be rewritten: {error}; --no-rewrite accepts such a backup",
                self.dir.display()
            )));
        }
        Ok(())
    }
}

/// Backs up all nodes at once. No message changes nodes until each has fixed its backup's content.
fn back_up_cluster(backup: &Backup, dir: &Path) -> CommandResult {
    let online = &backup.online;
    if dir
        .read_dir()
        .is_ok_and(|mut entries| entries.next().is_some())
    {
        return Err(End::Refused(format!(
            "no backup was made: {} must be new or empty",
            dir.display()
        )));
    }

    let coverage = Coverage::fetch(online)?;
    let nodes = coverage.nodes();
    let hold = request_hold(online, Method::POST, HOLDS)?;

    std::thread::scope(|scope| {
        // The channel closes when all backups have begun or failed.
        let (beginning, all_begun) = mpsc::channel::<()>();
        let mut threads = Vec::new();
        for node in &nodes {
            let beginning = beginning.clone();
            threads.push(scope.spawn(move || {
                let path = format!("{BACKUP}?node={}", encode(node));
                let transfer = begin(online, &path, &dir.join(directory_name(node)));
                drop(beginning);
                transfer?.finish(backup)
            }));
        }
        drop(beginning);
        all_begun.recv().expect_err("no thread sends");

        let hold_errors = end_hold(online, hold, &nodes);
        let results = threads
            .into_iter()
            .map(|thread| thread.join().expect("a backup does not panic"));
        conclude(online, &nodes, results.collect(), &hold_errors)
    })
}

fn request_hold(online: &Online, method: Method, path: &str) -> Result<Hold, End> {
    let plain = Online {
        scope: Scope::default(),
        json: false,
        ..online.clone()
    };
    Ok(call(&plain, method, path, "")?.decode()?.body)
}

/// Returns the reasons why the backups of `nodes` may not have each message exactly once.
fn end_hold(online: &Online, hold: Hold, nodes: &[&str]) -> Vec<String> {
    let mut errors = hold.errors;
    match request_hold(online, Method::DELETE, &format!("{HOLDS}/{}", hold.id)) {
        Ok(ended) => errors.extend(ended.errors),
        Err(_) => errors.push("the end of the hold on messages was not confirmed".into()),
    }
    if Coverage::fetch(online).is_ok_and(|now| now.nodes() != nodes) {
        errors.push("a node has joined or left the cluster".into());
    }

    errors.sort();
    errors.dedup();
    errors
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
fn conclude(
    online: &Online,
    nodes: &[&str],
    results: Vec<Result<Stored, End>>,
    hold_errors: &[String],
) -> CommandResult {
    let mut stored = Vec::new();
    let mut documents = Vec::new();
    let mut missing = Vec::new();
    for (node, result) in nodes.iter().zip(results) {
        match result {
            Ok(backup) => {
                if !online.json {
                    report::print(
                        &backup.findings,
                        &format!("node {}: backed up", escape(node)),
                        online.json,
                    );
                }
                let result = report::document(&backup.findings);
                documents.push(json!({ "node": node, "result": result }));
                stored.push(backup);
            }
            Err(End::Refused(why) | End::Unreachable(why)) => {
                missing.push(format!("node {node} ({why})"));
                documents.push(json!({ "node": node, "error": why }));
            }
            Err(other) => return Err(other),
        }
    }

    if online.json {
        let is_complete = missing.is_empty() && hold_errors.is_empty();
        outln!(
            "{}",
            json!({ "complete": is_complete, "nodes": documents, "errors": hold_errors })
        );
    }

    let mut defects = Vec::new();
    if !missing.is_empty() {
        defects.push(format!("lacks {}", missing.join(", ")));
    }
    if !hold_errors.is_empty() {
        defects.push(format!(
            "may lack or double messages that changed nodes ({})",
            hold_errors.join("; ")
        ));
    }
    if !defects.is_empty() {
        return Err(End::Refused(format!(
            "the backup {}; take another",
            defects.join(", and ")
        )));
    }
    stored.iter().try_for_each(Stored::check)
}
