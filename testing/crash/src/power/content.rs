//! The contents of one file, both as readers see them and as they are on the medium. Each unsynced change keeps the
//! bytes that it replaced, so that it can be undone.
//!
//! This module deals only with bytes and their order, not with names, requests or time. The caller decides which
//! unsynced changes survive.

/// The unit that a disk writes atomically.
pub(crate) const SECTOR: usize = 512;

/// One unsynced change.
#[derive(Debug)]
struct Change {
    number: u64,
    kind: Kind,
    /// The file's size before the change.
    size: usize,
    /// The previous contents from [`Change::at`] on, as far as the file reached.
    old: Vec<u8>,
}

#[derive(Debug)]
enum Kind {
    Write {
        offset: usize,
        length: usize,
        by: u32,
    },
    Resize {
        to: usize,
    },
}

impl Change {
    fn at(&self) -> usize {
        match self.kind {
            Kind::Write { offset, .. } => offset,
            Kind::Resize { to } => to,
        }
    }
}

/// A change that was undone, with the bytes that it had written.
struct Redo {
    number: u64,
    kind: Kind,
    new: Vec<u8>,
}

/// Decides which parts of the unsynced changes survive. It is consulted for each change in order.
pub(crate) trait Fate {
    /// Returns the size of the pieces of the next write, from [`SECTOR`] to 4096. Each piece is kept or lost as a
    /// whole.
    fn piece(&mut self) -> usize;
    /// Returns whether the next piece, of `bytes` bytes, is kept.
    fn keeps(&mut self, bytes: usize) -> bool;
    /// Returns whether a change of the file's size is kept.
    fn keeps_size(&mut self) -> bool;
    /// Called after each write, with the number of its pieces that were kept and their total.
    fn written(&mut self, kept: usize, pieces: usize);
}

/// A file's current bytes and its unsynced changes.
#[derive(Debug, Default)]
pub(crate) struct Content {
    live: Vec<u8>,
    pending: Vec<Change>,
    /// The number of the latest change.
    number: u64,
}

impl Content {
    /// Returns the size that readers see.
    pub(crate) fn size(&self) -> usize {
        self.live.len()
    }

    /// Returns the bytes that readers see in this range.
    pub(crate) fn read(&self, offset: usize, length: usize) -> &[u8] {
        let end = self.live.len().min(offset.saturating_add(length));
        &self.live[offset.min(end)..end]
    }

    /// Writes bytes, filling any gap before them with zeros. `by` is the id of the writing thread.
    pub(crate) fn write(&mut self, offset: usize, bytes: &[u8], by: u32) {
        let size = self.live.len();
        let end = offset + bytes.len();
        let old = self.read(offset, bytes.len()).to_vec();
        if end > size {
            self.live.resize(end, 0);
        }

        self.live[offset..end].copy_from_slice(bytes);
        let kind = Kind::Write {
            offset,
            length: bytes.len(),
            by,
        };
        self.changed(kind, size, old);
    }

    /// Truncates the file, or extends it with zeros.
    pub(crate) fn resize(&mut self, to: usize) {
        let size = self.live.len();
        if to != size {
            let old = self.read(to, size).to_vec();
            // Zeroed memory comes untouched from the system. Filling a new segment would hold up every other request.
            if size == 0 {
                self.live = vec![0; to]
            } else {
                self.live.resize(to, 0)
            }
            self.changed(Kind::Resize { to }, size, old);
        }
    }

    fn changed(&mut self, kind: Kind, size: usize, old: Vec<u8>) {
        self.number += 1;
        self.pending.push(Change {
            number: self.number,
            kind,
            size,
            old,
        });
    }

    /// Returns the number of the latest change. A sync that starts now covers all changes up to it.
    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    /// Marks the changes up to `number` as durable.
    pub(crate) fn sync(&mut self, number: u64) {
        self.pending.retain(|change| change.number > number);
    }

    /// Returns the number of unsynced changes, and the bytes that they wrote.
    pub(crate) fn unsynced(&self) -> (usize, usize) {
        let bytes = self.pending.iter().map(|change| match change.kind {
            Kind::Write { length, .. } => length,
            Kind::Resize { .. } => 0,
        });
        (self.pending.len(), bytes.sum())
    }

    /// Returns whether the unsynced writes come from more than one thread.
    pub(crate) fn overlaps(&self) -> bool {
        let mut by = self.pending.iter().filter_map(|change| match change.kind {
            Kind::Write { by, .. } => Some(by),
            Kind::Resize { .. } => None,
        });
        let first = by.next();
        by.any(|by| Some(by) != first)
    }

    /// Applies a power cut: only the unsynced data that `fate` keeps survives.
    pub(crate) fn cut(&mut self, fate: &mut dyn Fate) {
        for redo in self.undo_unsynced() {
            self.redo(&redo, fate, false);
        }
    }

    /// Applies a failed sync of the changes up to `number`, after which the kernel marks their pages clean. The data
    /// that did not reach the medium is lost, although the kernel's page cache still shows it.
    pub(crate) fn drop_pages(&mut self, number: u64, fate: &mut dyn Fate) {
        for redo in self.undo_unsynced() {
            if redo.number <= number {
                self.redo(&redo, fate, true);
                continue;
            }
            match redo.kind {
                Kind::Write { offset, by, .. } => self.write(offset, &redo.new, by),
                Kind::Resize { to } => self.resize(to),
            }
        }
    }

    /// Undoes all unsynced changes, and returns them in their original order.
    fn undo_unsynced(&mut self) -> Vec<Redo> {
        let mut redo = Vec::new();
        for change in std::mem::take(&mut self.pending).into_iter().rev() {
            let new = match change.kind {
                Kind::Write { offset, length, .. } => self.read(offset, length).to_vec(),
                Kind::Resize { .. } => Vec::new(),
            };
            self.live.resize(change.size, 0);
            let at = change.at().min(change.size);
            self.live[at..at + change.old.len()].copy_from_slice(&change.old);
            redo.push(Redo {
                number: change.number,
                kind: change.kind,
                new,
            });
        }

        redo.reverse();
        redo
    }

    fn redo(&mut self, redo: &Redo, fate: &mut dyn Fate, size_is_durable: bool) {
        match redo.kind {
            Kind::Resize { to } => {
                if size_is_durable || fate.keeps_size() {
                    self.live.resize(to, 0);
                }
            }
            Kind::Write { offset, length, .. } => {
                let end = offset + length;
                if end > self.live.len() && (size_is_durable || fate.keeps_size()) {
                    self.live.resize(end, 0);
                }

                let piece = fate.piece();
                let mut at = offset;
                let mut kept = 0;
                let mut pieces = 0;

                while at < end {
                    let next = ((at / piece + 1) * piece).min(end);
                    pieces += 1;
                    if fate.keeps(next - at) {
                        kept += 1;
                        // Data beyond the end of the file reached the medium, but cannot be read.
                        let seen = next.min(self.live.len());
                        if at < seen {
                            self.live[at..seen]
                                .copy_from_slice(&redo.new[at - offset..seen - offset]);
                        }
                    }
                    at = next;
                }
                fate.written(kept, pieces);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fate::Drawn;
    use super::*;
    use crate::Random;

    /// Takes its decisions on pieces and sizes from two lists, in order.
    struct Listed {
        pieces: Vec<bool>,
        sizes: Vec<bool>,
    }

    impl Fate for Listed {
        fn piece(&mut self) -> usize {
            SECTOR
        }
        fn keeps(&mut self, _bytes: usize) -> bool {
            self.pieces.remove(0)
        }
        fn keeps_size(&mut self) -> bool {
            self.sizes.remove(0)
        }
        fn written(&mut self, _kept: usize, _pieces: usize) {}
    }

    fn cut(content: &mut Content, pieces: &[bool], sizes: &[bool]) {
        let mut fate = Listed {
            pieces: pieces.to_vec(),
            sizes: sizes.to_vec(),
        };
        content.cut(&mut fate);
        assert!(
            fate.pieces.is_empty() && fate.sizes.is_empty(),
            "all were asked for"
        );
    }

    fn synced(bytes: &[u8]) -> Content {
        let mut content = Content::default();
        content.write(0, bytes, 1);
        content.sync(content.number());
        content
    }

    #[test]
    fn synced_data_survives_and_unsynced_data_is_lost_by_piece() {
        let mut content = synced(&[1; 1536]);
        content.write(256, &[2; 1024], 1);
        content.write(512, &[3; 512], 1);
        assert_eq!(content.unsynced(), (2, 1536));
        // The pieces are 256..512, 512..1024 and 1024..1280 of the first write, and 512..1024 of the second.
        cut(&mut content, &[true, true, false, false], &[]);
        let mut expected = vec![1; 1536];
        expected[256..1024].fill(2);
        assert_eq!(content.read(0, 9999), expected);
        assert_eq!(content.unsynced(), (0, 0));
    }

    #[test]
    fn a_size_may_grow_before_its_data_and_data_may_come_before_the_size() {
        for (piece, size, expected) in [
            (true, true, vec![1, 1, 7, 7]),
            (false, true, vec![1, 1, 0, 0]),
            (true, false, vec![1, 1]),
            (false, false, vec![1, 1]),
        ] {
            let mut content = synced(&[1, 1]);
            content.write(2, &[7, 7], 1);
            cut(&mut content, &[piece], &[size]);
            assert_eq!(content.read(0, 99), expected, "{piece} {size}");
        }

        let mut content = synced(&[1; 4]);
        content.resize(1);
        content.resize(3);
        assert_eq!(content.read(0, 99), [1, 0, 0]);

        cut(&mut content, &[], &[true, false]);
        assert_eq!(content.read(0, 99), [1]);
        let mut content = synced(&[1; 4]);
        content.resize(1);
        cut(&mut content, &[], &[false]);
        assert_eq!(content.read(0, 99), [1; 4]);
    }

    #[test]
    fn a_sync_covers_what_was_written_before_it_began() {
        let mut content = synced(&[1; 8]);
        content.write(0, &[2; 8], 1);
        let begun = content.number();
        content.write(4, &[3; 4], 1);
        content.sync(begun);
        cut(&mut content, &[false], &[]);
        assert_eq!(content.read(0, 8), [2; 8]);
    }

    #[test]
    fn dropping_pages_keeps_later_writes() {
        let mut content = synced(&[1; 8]);
        content.write(0, &[2; 12], 1);
        let begun = content.number();
        content.write(6, &[3; 2], 1);
        content.drop_pages(
            begun,
            &mut Listed {
                pieces: vec![false],
                sizes: Vec::new(),
            },
        );
        assert_eq!(content.read(0, 99), [1, 1, 1, 1, 1, 1, 3, 3, 0, 0, 0, 0]);
        assert_eq!(content.unsynced(), (1, 2));

        cut(&mut content, &[false], &[]);
        assert_eq!(content.read(0, 99), [1, 1, 1, 1, 1, 1, 1, 1, 0, 0, 0, 0]);
    }

    #[test]
    fn a_cut_leaves_only_bytes_that_existed_since_the_last_sync() {
        for seed in 0..400 {
            let mut random = Random::new(seed);
            let mut content = Content::default();
            // The durable contents and the contents after each later change, each with the change's number.
            let mut since = vec![(0, Vec::new())];

            for step in 1..60 {
                match random.below(8) {
                    0 => content.resize(random.below(6000)),
                    1 => {
                        // Complete a sync that started some changes ago.
                        let begun = random.below(since.len());
                        content.sync(since[begun].0);
                        since.drain(..begun);
                    }
                    _ => {
                        let offset = random.below(5000);
                        let length = 1 + random.below(1500);
                        content.write(offset, &vec![step; length], 1);
                    }
                }

                if content.number() > since.last().expect("never empty").0 {
                    since.push((content.number(), content.read(0, usize::MAX).to_vec()));
                }
            }

            let mut drawn = Drawn::new(&mut random);
            content.cut(&mut drawn);
            let left = content.read(0, usize::MAX);
            let sizes = || since.iter().map(|(_, was)| was.len());
            let least = sizes().min().unwrap();
            let most = sizes().max().unwrap();
            assert!(
                (least..=most).contains(&left.len()),
                "seed {seed}: {} bytes",
                left.len()
            );

            for (at, byte) in left.iter().enumerate() {
                let was = since.iter().any(|(_, was)| was.get(at) == Some(byte));
                assert!(
                    was || (*byte == 0 && at >= least),
                    "seed {seed}: byte {at} is {byte}"
                );
            }
        }
    }
}
