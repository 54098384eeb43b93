//! The state of a layer, and the rules by which its requests take effect, fail or freeze it.
//!
//! Several threads serve requests, each working on the state under one lock. A sync sleeps without the lock, so that
//! some data is unsynced at almost any moment. A frozen layer changes nothing and answers nothing: each thread that
//! meets it waits until the layer is unmounted.

use super::content::Content;
use super::fate::Drawn;
use super::tree::{Body, Node, Refused, Tree};
use super::{Fault, Faulty, Moment, Options, Pages, STALL_ONE_IN, Side, Traffic};
use crate::Random;
use fuser::{Errno, FileType};
use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

/// The entries of an open directory, as they were when it was opened.
type Listing = Vec<(Vec<u8>, Node, FileType)>;

pub(crate) struct State {
    pub(crate) tree: Tree,
    pub(crate) mounted: bool,
    pub(crate) frozen: bool,
    /// The request at which to freeze, and how many more of its kind pass first.
    pub(crate) at: Option<(Moment, Side, u32)>,
    pub(crate) faults: Vec<Fault>,
    /// The time of the first failed request, and the number of failed requests.
    pub(crate) failed: Option<(Instant, u64)>,
    pub(crate) traffic: Traffic,
    /// The open directories, by file handle.
    pub(crate) listings: BTreeMap<u64, Listing>,
    pub(crate) next_listing: u64,
    /// Decides which pages a failed sync has written.
    pub(crate) random: Random,
}

pub(crate) struct Shared {
    pub(crate) state: Mutex<State>,
    /// Notified when the layer freezes, when a request fails, and when the layer is unmounted.
    pub(crate) changed: Condvar,
    pub(crate) options: Options,
}

type Guard<'a> = MutexGuard<'a, State>;

impl From<Refused> for Errno {
    fn from(refused: Refused) -> Errno {
        match refused {
            Refused::NotFound => Errno::ENOENT,
            Refused::Exists => Errno::EEXIST,
            Refused::NotFolder => Errno::ENOTDIR,
            Refused::IsFolder => Errno::EISDIR,
            Refused::NotEmpty => Errno::ENOTEMPTY,
        }
    }
}

impl State {
    /// Returns the effect of the fault that makes this request fail, if there is one.
    fn fault(&mut self, op: Faulty, node: Node) -> Option<Pages> {
        let path = self
            .tree
            .item(node)
            .map(|item| item.path.clone())
            .unwrap_or_default();
        let fault = self
            .faults
            .iter_mut()
            .find(|fault| fault.op == op && path.contains(&fault.path))?;
        if fault.after > 0 {
            fault.after -= 1;
            return None;
        }

        fault.times = fault.times.checked_sub(1)?;
        let (since, times) = self.failed.unwrap_or((Instant::now(), 0));
        self.failed = Some((since, times + 1));
        Some(fault.pages)
    }

    /// Returns the total size of all files.
    pub(crate) fn used(&self) -> usize {
        self.tree.files().map(Content::size).sum()
    }

    /// Takes a snapshot of a directory, and returns its file handle.
    pub(crate) fn list(&mut self, node: Node) -> Result<u64, Errno> {
        let live = self.tree.folder(node)?.live.clone();
        let kind = |node| match self.tree.item(node).map(|item| &item.body) {
            Ok(Body::Folder(_)) => FileType::Directory,
            _ => FileType::RegularFile,
        };
        let listing = live
            .into_iter()
            .map(|(name, node)| (name, node, kind(node)))
            .collect();
        self.next_listing += 1;
        self.listings.insert(self.next_listing, listing);
        Ok(self.next_listing)
    }

    pub(crate) fn open(&mut self, node: Node) -> Result<(), Errno> {
        self.tree.item_mut(node)?.opens += 1;
        Ok(())
    }

    pub(crate) fn release(&mut self, node: Node) {
        if let Ok(item) = self.tree.item_mut(node) {
            item.opens = item.opens.saturating_sub(1);
            if item.opens == 0 {
                self.tree.sweep();
            }
        }
    }
}

impl Shared {
    pub(crate) fn lock(&self) -> Guard<'_> {
        self.state.lock().expect("no thread panics under this lock")
    }

    /// Locks the state for a request.
    ///
    /// If the layer is frozen, this blocks until it is unmounted, because `fuser` answers any request that its handler
    /// drops. The error that it then returns reaches no caller: the kernel has already aborted the request.
    pub(crate) fn enter(&self) -> Result<Guard<'_>, Errno> {
        self.unless_frozen(self.lock())
    }

    fn unless_frozen<'a>(&self, state: Guard<'a>) -> Result<Guard<'a>, Errno> {
        if !state.frozen {
            return Ok(state);
        }
        self.changed.notify_all();
        drop(self.changed.wait_while(state, |state| state.mounted));
        Err(Errno::EIO)
    }

    /// Passes a point at which the power may be cut. If it is the chosen one, freezes the layer and blocks as `enter`
    /// does.
    fn pass<'a>(
        &self,
        mut state: Guard<'a>,
        moment: Moment,
        side: Side,
    ) -> Result<Guard<'a>, Errno> {
        if let Some((of, at, more)) = &mut state.at
            && (*of, *at) == (moment, side)
        {
            match more.checked_sub(1) {
                Some(fewer) => *more = fewer,
                None => state.frozen = true,
            }
        }
        self.unless_frozen(state)
    }

    /// Fails with `EIO` if a fault matches this request.
    fn check_fault(&self, state: &mut State, op: Faulty, node: Node) -> Result<(), Errno> {
        if state.fault(op, node).is_some() {
            self.changed.notify_all();
            return Err(Errno::EIO);
        }
        Ok(())
    }

    /// Fails with `ENOSPC` if a file cannot grow to `size`.
    pub(crate) fn check_space(
        &self,
        state: &mut State,
        node: Node,
        size: usize,
    ) -> Result<(), Errno> {
        let more = size.saturating_sub(state.tree.file(node)?.size());
        if more > 0 && state.used().saturating_add(more) > self.options.bytes {
            Err(Errno::ENOSPC)
        } else {
            Ok(())
        }
    }

    /// Serves a request that creates, renames or removes an entry of the directory `folder`.
    pub(crate) fn change_name<T>(
        &self,
        folder: Node,
        change: impl FnOnce(&mut State) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        let mut state = self.pass(self.enter()?, Moment::Name, Side::Before)?;
        let result = self
            .check_fault(&mut state, Faulty::Name, folder)
            .and_then(|()| change(&mut state));
        self.pass(state, Moment::Name, Side::After).and(result)
    }

    /// Serves a write by the thread with the id `thread`.
    pub(crate) fn write(
        &self,
        node: Node,
        offset: usize,
        bytes: &[u8],
        thread: u32,
    ) -> Result<(), Errno> {
        let mut state = self.pass(self.enter()?, Moment::Write, Side::Before)?;
        let result = self
            .check_fault(&mut state, Faulty::Write, node)
            .and_then(|()| {
                self.check_space(&mut state, node, offset + bytes.len())?;
                state.tree.file(node)?.write(offset, bytes, thread);
                state.tree.item_mut(node)?.written = SystemTime::now();
                state.traffic.writes += 1;
                state.traffic.bytes += bytes.len() as u64;
                Ok(())
            });

        state = self.pass(state, Moment::Write, Side::After)?;
        // Both flushers also write the few bytes of `HEAD` without a sync, which is not an overlap of flushes.
        if bytes.len() >= 512 && state.tree.file(node).is_ok_and(|file| file.overlaps()) {
            state = self.pass(state, Moment::Overlap, Side::After)?;
        }

        let stalls = state.traffic.writes.is_multiple_of(STALL_ONE_IN);
        drop(state);
        if stalls {
            sleep(self.options.stall);
        }
        result
    }

    /// Serves a sync of a file or directory. A file's sync covers only the writes that preceded its start.
    pub(crate) fn sync(&self, node: Node) -> Result<(), Errno> {
        let mut state = self.pass(self.enter()?, Moment::Sync, Side::Before)?;
        state.traffic.syncs += 1;
        let begun = state.tree.file(node).map(|content| content.number());
        let fault = state.fault(
            if begun.is_ok() {
                Faulty::Sync
            } else {
                Faulty::SyncFolder
            },
            node,
        );

        drop(state);
        sleep(self.options.sync);
        let mut state = self.enter()?;
        let State { tree, random, .. } = &mut *state;
        match (fault, begun, tree.file(node)) {
            (None, Ok(begun), Ok(content)) => content.sync(begun),
            (None, Err(_), _) => tree.sync(node),
            (Some(Pages::Dropped), Ok(begun), Ok(content)) => {
                content.drop_pages(begun, &mut Drawn::some(random))
            }
            // The sync fails and leaves its changes unsynced, or the file was unlinked and closed in the meantime.
            _ => {}
        }

        if fault.is_some() {
            self.changed.notify_all();
        }
        self.pass(state, Moment::Sync, Side::After)
            .and(fault.map_or(Ok(()), |_| Err(Errno::EIO)))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "a real disk takes time, during which the power can fail"
)]
fn sleep(time: Duration) {
    if !time.is_zero() {
        std::thread::sleep(time);
    }
}
