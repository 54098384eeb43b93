//! The scenarios `prepare` and `recover`: logs prepared branches, and checks that a restarted
//! broker reports all of them.

use super::final_count::count;
use super::ring::Ring;
use super::worker::plan;
use crate::End;
use crate::commands::bench::clock;
use crate::commands::bench::options::Bench;
use crate::commands::bench::report::{BranchRecovery, Report};
use crate::commands::bench::wire::{READ_BYTES, Wire};
use packhorse_client_core::transaction::{Request, Response, XaCommit, XaRecover, XaXid};
use packhorse_client_core::{Client, ControllerOptions, Event, Limits, LinkId, response};
use packhorse_model::Xid;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// Time allowed for each response of the coordinator.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Branches per recover request.
const PAGE_SIZE: u32 = 1000;
/// Maximum outstanding commit requests.
const COMMIT_WINDOW: usize = 100;

/// Writes the XIDs of the prepared branches to `--log`, one per line.
pub(super) fn write_log(bench: &Bench, prepared: &[Xid]) -> Result<(), End> {
    let Some(path) = &bench.log else {
        return Ok(());
    };
    let text: String = prepared.iter().map(|xid| xid.to_string() + "\n").collect();
    std::fs::write(path, text)
        .map_err(|error| End::Refused(format!("cannot write {}: {error}", path.display())))
}

fn read_log(path: &Path) -> Result<BTreeSet<Xid>, End> {
    let wrong = |why: &dyn std::fmt::Display| End::Refused(format!("{}: {why}", path.display()));
    let text = crate::input::read_text(path, crate::input::Limit::BRANCH_LOG)?;
    text.lines()
        .map(|line| Xid::parse(line).map_err(|error| wrong(&error)))
        .collect()
}

/// Asks for all branches that are in doubt and compares them with the log; then commits them and
/// counts what is in the queues.
pub(crate) fn recover(bench: &Bench) -> Result<Report, End> {
    let expected = read_log(bench.log.as_deref().unwrap_or(Path::new("")))?;

    let begun_ns = clock::now_ns();
    let mut manager = Manager::open(bench)?;
    let answered = manager.recover()?;
    let complete_ns = clock::now_ns();

    let missing = expected
        .iter()
        .filter(|xid| !answered.contains(xid))
        .count();
    let unexpected = answered
        .iter()
        .filter(|xid| !expected.contains(xid))
        .count();
    let ordered = answered.windows(2).all(|pair| pair[0] < pair[1]);

    manager.commit(&answered)?;
    manager.wire.close(&mut manager.buffer)?;

    let plan = plan(bench, bench.run.unwrap_or(0), bench.span(0));
    let mut ring = Ring::new(bench.queue.len(), bench.ring.unwrap_or(0));
    count(&plan, &mut vec![0; READ_BYTES], &mut ring)?;

    if missing > 0 || unexpected > 0 || !ordered {
        let what = format_args!(
            "recover: {missing} branches are missing, {unexpected} are unexpected, in order: {ordered}"
        );
        ring.findings.record(what);
    }
    let violations =
        ring.findings.violations.total() + missing as u64 + unexpected as u64 + u64::from(!ordered);

    let recovery = BranchRecovery {
        expected: expected.len(),
        answered: answered.len(),
        missing,
        unexpected,
        begun_ns,
        complete_ns,
        milliseconds: (complete_ns - begun_ns) as f64 / 1e6,
        findings: ring.findings,
    };
    Ok(Report {
        recover: Some(recovery),
        violations,
        ..Report::default()
    })
}

/// A transaction manager after a crash.
struct Manager {
    wire: Wire,
    controller: LinkId,
    buffer: Vec<u8>,
}

impl Manager {
    fn open(bench: &Bench) -> Result<Manager, End> {
        let (mut wire, session) = Wire::open(&bench.amqp, "bench-recover")?;
        let options = ControllerOptions {
            name: "bench-recover",
            xa: true,
            token: 0,
        };
        let controller = wire.client.controller(session, &options)?;
        wire.set_read_timeout(TIMEOUT)?;

        let mut manager = Manager {
            wire,
            controller,
            buffer: vec![0; READ_BYTES],
        };
        while !manager.wire.client.sendable(controller) {
            manager.turn(|_, _| Ok(()))?;
        }
        Ok(manager)
    }

    fn turn(
        &mut self,
        mut on_event: impl FnMut(&mut Client, Event<'_>) -> Result<(), End>,
    ) -> Result<(), End> {
        self.wire.write()?;
        if self.wire.read(&mut self.buffer, true, |client, event, _| {
            on_event(client, event)
        })? {
            return Ok(());
        }
        Err(End::Refused(format!(
            "no response from the coordinator for {} s",
            TIMEOUT.as_secs()
        )))
    }

    /// Lists all in-doubt branches, page by page.
    fn recover(&mut self) -> Result<Vec<Xid>, End> {
        let mut all: Vec<Xid> = Vec::new();
        loop {
            let after = all.last().map(|xid| XaXid {
                format_id: xid.format_id(),
                global_id: xid.global(),
                branch_qualifier: xid.qualifier(),
            });
            let request = Request::Recover(XaRecover {
                after,
                max: PAGE_SIZE,
            });
            self.wire.client.request(self.controller, 0, &request)?;

            let mut more = None;
            while more.is_none() {
                self.turn(|_, event| {
                    let Event::Outcomes { state } = event else {
                        return Ok(());
                    };
                    let Response::Result(result) = response(state.as_ref()) else {
                        return Err(End::Refused(format!(
                            "unexpected response to recover: {state:?}"
                        )));
                    };
                    for listed in result
                        .xids(&Limits::default())
                        .map_err(|error| End::Refused(error.to_string()))?
                    {
                        let xid =
                            Xid::new(listed.format_id, listed.global_id, listed.branch_qualifier);
                        all.push(xid.map_err(|error| End::Refused(error.to_string()))?);
                    }
                    more = Some(result.more);
                    Ok(())
                })?;
            }

            if more == Some(false) {
                return Ok(all);
            }
        }
    }

    /// Commits the branches in the given order.
    fn commit(&mut self, xids: &[Xid]) -> Result<(), End> {
        let mut requested = 0;
        let mut done = 0;
        while done < xids.len() {
            while requested < xids.len()
                && requested - done < COMMIT_WINDOW
                && self.wire.client.sendable(self.controller)
            {
                let xid = &xids[requested];
                let commit = XaCommit {
                    format_id: xid.format_id(),
                    global_id: xid.global(),
                    branch_qualifier: xid.qualifier(),
                    one_phase: false,
                };
                let request = Request::Commit(commit);
                self.wire
                    .client
                    .request(self.controller, requested as u64, &request)?;
                requested += 1;
            }

            self.turn(|client, event| {
                let Event::Outcomes { state } = event else {
                    return Ok(());
                };
                match response(state.as_ref()) {
                    Response::Result(result) if result.code == 0 => {}
                    other => {
                        return Err(End::Refused(format!(
                            "unexpected response to commit: {other:?}"
                        )));
                    }
                }
                done += client
                    .outcomes()
                    .iter()
                    .filter(|outcome| !outcome.repeated)
                    .count();
                Ok(())
            })?;
        }
        Ok(())
    }
}
