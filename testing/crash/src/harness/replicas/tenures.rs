//! Records each tenure of a leader as the start and the end of the history's one broker.
//!
//! The checker allows some things only when the broker ends, such as the loss of a non-persistent
//! message. Whether a fault ends a tenure, and when, cannot be known in advance, so a thread for
//! each member polls it. An end is recorded several times, at the bounds of when it has happened.

use super::status::StatusClient;
use crate::harness::clock::now_ns;
use crate::harness::history::HistoryWriter;
use crate::harness::topics::Stop;
use packhorse_history::{BrokerChange, Event};
use packhorse_test_support::pause;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A leader that ends its tenure by itself may first release the messages that it has not sent.
pub(super) const GRACEFUL: BrokerChange = BrokerChange::Exit(None);

#[derive(Clone, Copy, PartialEq, Eq)]
struct Tenure {
    member: usize,
    term: u64,
}

struct Recorder {
    writer: HistoryWriter,
    current: Option<Tenure>,
    /// When the current leader was last asked and still led.
    confirmed_ns: u64,
    highest_term: u64,
    /// How an end is recorded.
    ending: BrokerChange,
    /// The time of the last event. Those of a history must not decrease.
    written_ns: u64,
    starts: u64,
}

impl Recorder {
    /// Notes that a member leads. It was asked at `asked_ns`, and before that at `previous_ns`.
    fn note_leader(
        &mut self,
        tenure: Tenure,
        previous_ns: u64,
        asked_ns: u64,
    ) -> Result<(), String> {
        if self.current == Some(tenure) {
            self.confirmed_ns = asked_ns;
            return Ok(());
        }

        // A deposed leader may not know it yet.
        if tenure.term < self.highest_term {
            return Ok(());
        }

        if self.current.is_some() {
            self.record_end()?;
        } else if self.starts > 0 {
            self.record(previous_ns, self.ending)?;
        }

        self.current = Some(tenure);
        self.confirmed_ns = asked_ns;
        self.highest_term = tenure.term;
        self.starts += 1;
        self.record(now_ns(), BrokerChange::Start)
    }

    /// Notes that a member is down or does not lead.
    fn note_other(&mut self, member: usize) -> Result<(), String> {
        if self.current.is_some_and(|tenure| tenure.member == member) {
            self.record_end()?;
        }
        Ok(())
    }

    fn record_end(&mut self) -> Result<(), String> {
        self.current = None;
        self.record(self.confirmed_ns, self.ending)?;
        self.record(now_ns(), self.ending)
    }

    fn record(&mut self, at_ns: u64, change: BrokerChange) -> Result<(), String> {
        self.written_ns = self.written_ns.max(at_ns);
        self.writer
            .put(self.written_ns, &Event::Broker { change })?;
        self.writer.flush()
    }
}

/// The threads that poll the members.
pub(super) struct TenureWatch {
    recorder: Arc<Mutex<Recorder>>,
    stop: Stop,
    threads: Vec<JoinHandle<Result<(), String>>>,
}

impl TenureWatch {
    pub(super) fn start(members: Vec<StatusClient>, writer: HistoryWriter) -> TenureWatch {
        let recorder = Arc::new(Mutex::new(Recorder {
            writer,
            current: None,
            confirmed_ns: 0,
            highest_term: 0,
            ending: GRACEFUL,
            written_ns: 0,
            starts: 0,
        }));
        let stop = Stop::default();

        let mut threads = Vec::new();
        for (member, client) in members.into_iter().enumerate() {
            let recorder = Arc::clone(&recorder);
            let is_stopped = Arc::clone(&stop.0);
            let watch = move || poll(member, &client, &recorder, &is_stopped);
            threads.push(thread::spawn(watch));
        }

        TenureWatch {
            recorder,
            stop,
            threads,
        }
    }

    /// Sets how the end of a tenure is recorded from now on.
    pub(super) fn set_ending(&self, ending: BrokerChange) {
        self.recorder.lock().unwrap().ending = ending;
    }

    /// Records that a member is asked to end its tenure, if it has one. It releases its clients'
    /// unsent messages at once, but can lead for seconds longer.
    pub(super) fn note_graceful_end(&self, member: usize) -> Result<(), String> {
        let mut recorder = self.recorder.lock().unwrap();
        let leads = recorder
            .current
            .is_some_and(|tenure| tenure.member == member);
        if leads {
            recorder.record(now_ns(), GRACEFUL)?;
        }
        Ok(())
    }

    /// Returns the number of tenures after the first.
    pub(super) fn take_overs(&self) -> u64 {
        self.recorder.lock().unwrap().starts.saturating_sub(1)
    }

    pub(super) fn finish(self) -> Result<(), String> {
        drop(self.stop);
        for thread in self.threads {
            thread.join().map_err(|_| "the tenure watch panicked")??;
        }

        let mut recorder = self.recorder.lock().unwrap();
        recorder.writer.record(&Event::End)
    }
}

fn poll(
    member: usize,
    client: &StatusClient,
    recorder: &Mutex<Recorder>,
    is_stopped: &AtomicBool,
) -> Result<(), String> {
    let mut previous_ns = now_ns();
    while !is_stopped.load(Ordering::Relaxed) {
        pause(POLL_INTERVAL);

        let asked_ns = now_ns();
        let leading_term = match client.status() {
            Ok(status) => status.leading_term(),
            // A paused leader may go on with its tenure.
            Err(ureq::Error::Timeout(_)) => continue,
            Err(_) => None,
        };

        let mut recorder = recorder.lock().unwrap();
        match leading_term {
            Some(term) => recorder.note_leader(Tenure { member, term }, previous_ns, asked_ns)?,
            None => recorder.note_other(member)?,
        }
        previous_ns = asked_ns;
    }
    Ok(())
}
