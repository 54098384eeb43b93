//! Branches that stay prepared: the log of them, and whether a broker that died knows them all.

use super::ring::Ring;
use super::{count, plan};
use crate::End;
use crate::bench::clock;
use crate::bench::options::Bench;
use crate::bench::report::{Recovery, Report};
use crate::bench::wire::{READ_BYTES, Wire};
use packhorse_client_core::transaction::{Request, Response, XaCommit, XaRecover, XaXid};
use packhorse_client_core::{Client, ControllerOptions, Event, Limits, LinkId, response};
use packhorse_model::Xid;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(60);
/// Branches of a page.
const PAGE: u32 = 1000;
/// Commits without an answer.
const COMMITS: usize = 100;

/// Writes the branches whose prepare was answered, one a line.
pub(super) fn write_log(bench: &Bench, prepared: &[Xid]) -> Result<(), End> {
    let Some(path) = &bench.log else {
        return Ok(());
    };
    let text: String = prepared.iter().map(|xid| xid.to_string() + "\n").collect();
    std::fs::write(path, text)
        .map_err(|e| End::Refused(format!("cannot write {}: {e}", path.display())))
}

fn read_log(path: &Path) -> Result<BTreeSet<Xid>, End> {
    let wrong = |why: &dyn std::fmt::Display| End::Refused(format!("{}: {why}", path.display()));
    let text = crate::input::read_text(path, crate::input::Limit::BRANCH_LOG)?;
    text.lines()
        .map(|line| Xid::parse(line).map_err(|e| wrong(&e)))
        .collect()
}

/// Asks for all branches that are in doubt and compares them with the log; then commits them and counts what is in the queues.
pub(crate) fn recover(bench: &Bench) -> Result<Report, End> {
    let expected = read_log(bench.log.as_deref().unwrap_or(Path::new("")))?;
    let begun_ns = clock::now_ns();
    let mut asker = Asker::open(bench)?;
    let answered = asker.recover()?;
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
    asker.commit(&answered)?;
    asker.wire.close(&mut asker.buffer)?;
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
    let recovery = Recovery {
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
struct Asker {
    wire: Wire,
    controller: LinkId,
    buffer: Vec<u8>,
}

impl Asker {
    fn open(bench: &Bench) -> Result<Asker, End> {
        let (mut wire, session) = Wire::open(&bench.amqp, "bench-recover")?;
        let options = ControllerOptions {
            name: "bench-recover",
            xa: true,
            token: 0,
        };
        let controller = wire.client.controller(session, &options)?;
        wire.set_patience(PATIENCE)?;
        let mut asker = Asker {
            wire,
            controller,
            buffer: vec![0; READ_BYTES],
        };
        while !asker.wire.client.sendable(controller) {
            asker.turn(|_, _| Ok(()))?;
        }
        Ok(asker)
    }

    fn turn(
        &mut self,
        mut on: impl FnMut(&mut Client, Event<'_>) -> Result<(), End>,
    ) -> Result<(), End> {
        self.wire.write()?;
        if self
            .wire
            .read(&mut self.buffer, true, |client, event, _| on(client, event))?
        {
            return Ok(());
        }
        Err(End::Refused(format!(
            "no response from the coordinator for {} s",
            PATIENCE.as_secs()
        )))
    }

    /// All branches in doubt, page by page.
    fn recover(&mut self) -> Result<Vec<Xid>, End> {
        let mut all: Vec<Xid> = Vec::new();
        loop {
            let after = all.last().map(|xid| XaXid {
                format_id: xid.format_id(),
                global_id: xid.global(),
                branch_qualifier: xid.qualifier(),
            });
            let request = Request::Recover(XaRecover { after, max: PAGE });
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
                    for x in result
                        .xids(&Limits::default())
                        .map_err(|e| End::Refused(e.to_string()))?
                    {
                        let xid = Xid::new(x.format_id, x.global_id, x.branch_qualifier);
                        all.push(xid.map_err(|e| End::Refused(e.to_string()))?);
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

    /// Commits them in this order.
    fn commit(&mut self, xids: &[Xid]) -> Result<(), End> {
        let mut asked = 0;
        let mut done = 0;
        while done < xids.len() {
            while asked < xids.len()
                && asked - done < COMMITS
                && self.wire.client.sendable(self.controller)
            {
                let xid = &xids[asked];
                let format_id = xid.format_id();
                let global_id = xid.global();
                let branch_qualifier = xid.qualifier();
                let commit = XaCommit {
                    format_id,
                    global_id,
                    branch_qualifier,
                    one_phase: false,
                };
                let request = Request::Commit(commit);
                self.wire
                    .client
                    .request(self.controller, asked as u64, &request)?;
                asked += 1;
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
