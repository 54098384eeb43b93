//! Remembers which branches each node has recently begun.
//!
//! An OpenWire start of an xid that has a start record is a join or a replay, and must not create a
//! second branch if the first is lost or out of reach. Any other xid is new and may start.
//!
//! The start records of a node are a ring of pages, which the store keeps too
//! (`docs/formats/xa-and-client-ids.md`).

use super::catch_up;
use super::wire::{PageId, Request, Response, WireXid};
use crate::links::Links;
use packhorse_catalog::{Command, Disposal, Kind, stable_hash};
use packhorse_engine::context::Context;
use packhorse_engine::mail::{REGISTRY, XaMode, hex};
use packhorse_lane::wire::Wire;
use packhorse_lane::wire_struct;
use packhorse_model::{BrokerId, SortedMap, Xid};
use packhorse_store::{Meta, MetaKind};

/// A node announces its branches again after this many starts, so that the long-lived ones stay
/// known.
pub(super) const STARTS_PER_ANNOUNCEMENT: usize = 1 << 15;
pub(super) const MAX_ANNOUNCED: usize = 1 << 15;
const HASHES_PER_PAGE: usize = 32;
const PAGES_PER_NODE: u64 = ((STARTS_PER_ANNOUNCEMENT + MAX_ANNOUNCED) / HASHES_PER_PAGE) as u64;
/// The limit on a node's pages in the catalog.
const LOGGED_PAGES: u64 = 256;
/// The limit on the pages of one node that are copied. The receiver's ring keeps its other half.
const COPIED_PAGES: u64 = PAGES_PER_NODE / 2;
const PAGES_PER_RESPONSE: usize = 256;
/// The least time for which the xid of a lost branch cannot be used again.
const LOST_MS: u64 = 600_000;
/// How long after its last start the start records of a removed node stay.
const REMOVED_MS: u64 = 86_400_000;
const ATOMIKOS_FORMAT_ID: i32 = i32::from_be_bytes(*b"ATOM");

pub(super) fn hash(xid: &Xid) -> u64 {
    stable_hash(&WireXid(xid.clone()).encode())
}

/// Returns how long the xid of a lost branch cannot be used again.
pub(super) fn lost_period_ms(cx: &Context) -> u64 {
    LOST_MS.max(cx.config.transactions.branch_timeout_ms)
}

/// Returns whether a start must wait until its start record is durable, because the client may
/// continue the branch after losing its connection. Other start records join the store's next
/// flush.
pub(super) fn needs_flush(mode: XaMode, xid: &Xid) -> bool {
    match mode {
        XaMode::Explicit => false,
        XaMode::Implicit => xid.format_id() == ATOMIKOS_FORMAT_ID,
        XaMode::Failover | XaMode::Replaying => true,
    }
}

wire_struct! {
    /// One run of a node.
    #[derive(Copy)]
    pub(super) struct Starter {
        pub(super) node: BrokerId,
        pub(super) incarnation: u64,
    }
}

impl Starter {
    pub(super) fn own(cx: &Context) -> Starter {
        Starter {
            node: cx.storage.broker_id(),
            incarnation: cx.incarnation(),
        }
    }

    /// Returns whether the node has restarted since this run, or has left the cluster.
    fn has_ended(self, cx: &Context) -> bool {
        if self.node == cx.storage.broker_id() {
            return self.incarnation != cx.incarnation();
        }

        match cx.members.others.get(&self.node) {
            Some(member) => member
                .path
                .is_some_and(|path| path.incarnation != self.incarnation),
            None => true,
        }
    }
}

wire_struct! {
    pub(super) struct Page {
        starter: Starter,
        /// Counts the pages of the node.
        number: u64,
        /// The broker time of the latest start record.
        at_ms: u64,
        hashes: Vec<u64>,
    }
}

impl Page {
    pub(super) fn id(&self) -> PageId {
        PageId {
            node: self.starter.node,
            number: self.number,
        }
    }

    fn is_recent(&self, cx: &Context) -> bool {
        cx.broker_ms().saturating_sub(self.at_ms) < lost_period_ms(cx)
    }
}

/// The start records of one node.
#[derive(Debug, Default)]
struct Ring {
    pages: SortedMap<u64, Page>,
    /// The number of the latest page that has each hash.
    by_hash: SortedMap<u64, u64>,
    newest: u64,
}

impl Ring {
    fn page_of(&self, hash: u64) -> Option<&Page> {
        self.pages.get(self.by_hash.get(&hash)?)
    }

    /// Adds a start record to the newest page.
    fn insert(&mut self, starter: Starter, hash: u64, now_ms: u64) {
        let fits = |page: &Page| page.starter == starter && page.hashes.len() < HASHES_PER_PAGE;
        if !self.pages.get(&self.newest).is_some_and(fits) {
            self.add_page(Page {
                starter,
                number: self.newest.saturating_add(1),
                at_ms: now_ms,
                hashes: Vec::new(),
            });
        }

        let page = self.pages.get_mut(&self.newest).expect("it was just added");
        page.at_ms = now_ms;
        if self.by_hash.insert(hash, self.newest) != Some(self.newest) {
            page.hashes.push(hash);
        }
    }

    /// Adds a page, and drops the oldest if the ring is full. Recovery adds them in any order.
    fn add_page(&mut self, page: Page) {
        for hash in &page.hashes {
            let number = self.by_hash.entry(*hash).or_default();
            *number = page.number.max(*number);
        }
        self.newest = self.newest.max(page.number);
        self.pages.insert(page.number, page);

        if self.pages.len() as u64 > PAGES_PER_NODE
            && let Some((number, oldest)) = self.pages.pop_first()
        {
            for hash in &oldest.hashes {
                if self.by_hash.get(hash) == Some(&number) {
                    self.by_hash.remove(hash);
                }
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct StartRecords {
    by_node: SortedMap<BrokerId, Ring>,
}

impl Links {
    /// Takes in a stored page of XA starts, or the note that lost ones were copied.
    pub fn recover_branch_starts(&mut self, cx: &Context, meta: &Meta) {
        if cx.shard() != REGISTRY {
            return;
        }

        let value = meta.value.as_deref().unwrap_or_default();
        if meta.key[..] == *catch_up::KEY {
            self.searches.catch_up.recover(value);
        } else if let Ok(page) = Page::decode(value) {
            let rings = &mut self.searches.start_records.by_node;
            rings.entry(page.starter.node).or_default().add_page(page);
        }
    }
}

impl StartRecords {
    /// Adds a start record without writing to the store.
    pub(super) fn insert(&mut self, cx: &Context, starter: Starter, hash: u64) {
        let ring = self.by_node.entry(starter.node).or_default();
        ring.insert(starter, hash, cx.broker_ms());
    }

    /// Adds start records, and writes their pages to the store.
    pub(super) fn store(&mut self, cx: &mut Context, starter: Starter, hashes: &[u64]) {
        let ring = self.by_node.entry(starter.node).or_default();
        for (index, hash) in hashes.iter().enumerate() {
            ring.insert(starter, *hash, cx.broker_ms());

            let page = &ring.pages[&ring.newest];
            if page.hashes.len() == HASHES_PER_PAGE || index + 1 == hashes.len() {
                let key = page_key(starter.node, page.number);
                cx.storage
                    .set_meta(MetaKind::BranchStarts, key, Some(page.encode()));
            }
        }
    }

    /// Returns the next pages for a node that has lost its own.
    pub(super) fn recent_pages(&self, cx: &Context, after: Option<PageId>) -> Vec<Page> {
        let latest = self.by_node.values().flat_map(|ring| {
            ring.pages
                .values()
                .filter(|page| ring.newest - page.number < COPIED_PAGES)
        });
        latest
            .filter(|page| Some(page.id()) > after && page.is_recent(cx))
            .take(PAGES_PER_RESPONSE)
            .cloned()
            .collect()
    }

    /// Stores those of another node's start records that this one lacks.
    pub(super) fn merge(&mut self, cx: &mut Context, pages: Vec<Page>) {
        for mut page in pages {
            if let Some(ring) = self.by_node.get(&page.starter.node) {
                page.hashes.retain(|hash| ring.page_of(*hash).is_none());
            }
            self.store(cx, page.starter, &page.hashes);
        }
    }

    /// Returns whether this node has recorded a start on `node`.
    pub(super) fn knows(&self, node: BrokerId) -> bool {
        self.by_node.contains_key(&node)
    }

    pub(super) fn forget_removed_nodes(&mut self, cx: &mut Context) {
        self.by_node.retain(|node, ring| {
            let latest_ms = ring.pages.get(&ring.newest).map_or(0, |page| page.at_ms);
            if !is_removed(cx, *node) || cx.broker_ms() < latest_ms.saturating_add(REMOVED_MS) {
                return true;
            }

            for number in 1..=ring.newest.min(PAGES_PER_NODE) {
                cx.storage
                    .set_meta(MetaKind::BranchStarts, page_key(*node, number), None);
            }
            false
        });
    }

    fn find(&self, xid: &Xid) -> impl Iterator<Item = &Page> {
        let hash = hash(xid);
        self.by_node
            .values()
            .filter_map(move |ring| ring.page_of(hash))
    }

    /// Returns the nodes that were seen to begin the branch.
    pub(super) fn nodes(&self, xid: &Xid) -> Vec<BrokerId> {
        self.find(xid).map(|page| page.starter.node).collect()
    }

    /// Returns the nodes that have recently begun the branch in a run that has ended.
    pub(super) fn lost_at(&self, cx: &Context, xid: &Xid) -> Vec<BrokerId> {
        self.find(xid)
            .filter(|page| page.starter.has_ended(cx))
            .filter(|page| page.is_recent(cx))
            .map(|page| page.starter.node)
            .collect()
    }

    /// Returns the command that puts this node's start record of a branch into the catalog. It also
    /// deletes a page of a removed node, if there is one.
    pub(super) fn log_command(&self, cx: &Context, xid: &Xid) -> Option<Command> {
        let own = cx.storage.broker_id();
        let page = self.by_node.get(&own)?.page_of(hash(xid))?;
        let name = format!("{}/{}", hex(own), page.number % LOGGED_PAGES);
        let mut command = Command::new().put(Kind::BranchStarts, &name, page.encode());

        let obsolete = logged_pages(cx, "").find(|(_, page)| is_removed(cx, page.starter.node));
        if let Some((name, _)) = obsolete {
            command = command.delete(Kind::BranchStarts, name, Disposal::Discard);
        }
        Some(command)
    }
}

/// Returns the other nodes that have begun the branch with only the log as their witness.
pub(super) fn logged_nodes(cx: &Context, xid: &Xid) -> Vec<BrokerId> {
    let hash = hash(xid);
    let mut nodes = Vec::from_iter(cx.members.others.keys().copied());
    nodes.retain(|node| logged_pages(cx, &hex(*node)).any(|(_, page)| page.hashes.contains(&hash)));
    nodes
}

fn logged_pages<'a>(cx: &'a Context, prefix: &'a str) -> impl Iterator<Item = (&'a str, Page)> {
    cx.catalog
        .list(Kind::BranchStarts, prefix)
        .filter_map(|(name, record)| Some((name, Page::decode(&record.value).ok()?)))
}

fn is_removed(cx: &Context, node: BrokerId) -> bool {
    cx.members.is_complete
        && node != cx.storage.broker_id()
        && !cx.members.others.contains_key(&node)
}

fn page_key(node: BrokerId, number: u64) -> Vec<u8> {
    (node, number % PAGES_PER_NODE).encode()
}

/// Decodes `data` as a stored page and as the payload of a call, for the fuzzer.
pub fn fuzz(data: &[u8]) {
    let _ = Request::decode(data);
    let _ = Response::decode(data);

    if let Ok(page) = Page::decode(data) {
        assert_eq!(page.encode(), data);

        let starter = page.starter;
        let mut ring = Ring::default();
        ring.add_page(page);
        ring.insert(starter, 0, 0);
        assert!(ring.page_of(0).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &[u8] = include_bytes!("../../../../../testing/fuzz/corpus/xa_starts/page-1");
    const STARTER: Starter = Starter {
        node: BrokerId([7; 16]),
        incarnation: 2,
    };

    #[test]
    fn a_full_ring_forgets_its_oldest_starts_unless_they_were_repeated() {
        let capacity = PAGES_PER_NODE * HASHES_PER_PAGE as u64;
        let mut ring = Ring::default();
        for hash in (0..100).chain([0]).chain(100..capacity) {
            ring.insert(STARTER, hash, 0);
        }

        assert!(ring.page_of(0).is_some());
        assert!(ring.page_of(1).is_none());
        assert!(ring.page_of(HASHES_PER_PAGE as u64).is_some());
        assert_eq!(ring.pages.len() as u64, PAGES_PER_NODE);
    }

    #[test]
    fn a_page_keeps_its_stored_encoding() {
        let page = Page {
            starter: STARTER,
            number: 3,
            at_ms: 4,
            hashes: vec![5],
        };
        assert_eq!(page.encode(), STORED);
    }

    #[test]
    fn a_damaged_page_causes_no_panic() {
        for offset in 0..STORED.len() {
            let mut damaged = STORED.to_vec();
            damaged[offset] = 0xff;
            fuzz(&damaged);
            fuzz(&STORED[..offset]);
        }
    }
}
