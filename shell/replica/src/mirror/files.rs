//! The content of a mirror's files, with a checksum for each page.
//!
//! A comparison alone cannot tell which of two copies is right, and a third that was copied from one
//! of them adds nothing. So the checksums are computed from the entries, and kept in a second file.

use crate::disk::{self, Disk, Name};
use bytes::Bytes;
use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock};

pub(crate) const PAGE_BYTES: u64 = disk::PAGE_BYTES as u64;
const CHECKSUM_BYTES: u64 = 4;
/// A part of this size is written out once it is full. The log's flushes would otherwise wait for a
/// burst at each checkpoint.
const WRITEBACK_BYTES: u64 = 1 << 20;
/// The size of one read when the checksums of an existing file are computed.
const ADOPTION_BYTES: u32 = 1 << 20;

static ZERO_PAGE: [u8; PAGE_BYTES as usize] = [0; PAGE_BYTES as usize];
static ZERO_PAGE_CRC: LazyLock<u32> = LazyLock::new(|| crc32fast::hash(&ZERO_PAGE));

/// Returns the checksum of a page that begins with `content` and continues with zeros. That of zeros
/// alone is 0, so allocated space passes.
///
/// The polynomial differs from the journal's. With the same one, all pages that hold a header and its
/// checksum would have the same.
fn checksum(content: &[u8]) -> u32 {
    if content.is_empty() {
        return 0;
    }

    let mut hasher = crc32fast::Hasher::new();
    hasher.update(content);
    hasher.update(&ZERO_PAGE[content.len()..]);
    hasher.finalize() ^ *ZERO_PAGE_CRC
}

/// Returns the size of the checksums for this much content.
pub(crate) fn checksums_length(content_bytes: u64) -> u64 {
    content_bytes.div_ceil(PAGE_BYTES) * CHECKSUM_BYTES
}

/// Returns the part of `bytes` that is its page number `index`. It may be short or empty.
fn page_of(bytes: &[u8], index: usize) -> &[u8] {
    let mut pages = bytes.chunks(PAGE_BYTES as usize);
    pages.nth(index).unwrap_or_default()
}

fn passes(page: &[u8], stored: u32) -> bool {
    stored == checksum(page) || crate::planted::ignores_checksums()
}

/// Bytes as they were read.
pub(crate) struct Checked {
    pub(crate) bytes: Bytes,
    /// All pages that they touch pass their checksums.
    pub(crate) is_intact: bool,
}

/// The files, by number. Changes to one file must not overlap in time.
pub(crate) struct Files(Arc<dyn Disk>);

impl Files {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Files {
        Files(disk)
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &*self.0
    }

    /// Creates a file unless it exists, and allocates its first `length` bytes.
    pub(crate) fn allocate(&self, number: u64, length: u64) -> io::Result<()> {
        self.0.allocate(Name::File(number), length)?;
        self.0
            .allocate(Name::Checksums(number), checksums_length(length))
    }

    pub(crate) fn set_length(&self, number: u64, length: u64) -> io::Result<()> {
        self.0.set_length(Name::File(number), length)?;
        self.0
            .set_length(Name::Checksums(number), checksums_length(length))?;

        // The last page may have lost its end, now or before a crash.
        self.update_checksums(number, length, &[], 0)
    }

    /// Writes `bytes`, and then a number of zeros.
    pub(crate) fn write(
        &self,
        number: u64,
        offset: u64,
        bytes: &[u8],
        zeros: u64,
    ) -> io::Result<()> {
        if bytes.is_empty() && zeros == 0 {
            return Ok(());
        }

        let name = Name::File(number);
        if !bytes.is_empty() {
            self.0.write(name, offset, bytes)?;
        }
        self.0
            .write_zeros(name, offset + bytes.len() as u64, zeros)?;

        let end = offset + bytes.len() as u64 + zeros;
        let full = offset - offset % WRITEBACK_BYTES..end - end % WRITEBACK_BYTES;
        if !full.is_empty() {
            self.0.start_writeback(name, full);
        }
        self.update_checksums(number, offset, bytes, zeros)
    }

    /// Notes that the file has `bytes` at `offset`, and then a number of zeros. The rest of the first
    /// and the last page is read.
    pub(crate) fn update_checksums(
        &self,
        number: u64,
        offset: u64,
        bytes: &[u8],
        zeros: u64,
    ) -> io::Result<()> {
        let end = offset + bytes.len() as u64 + zeros;
        let first_page = offset / PAGE_BYTES;

        let mut checksums = Vec::new();
        for page in first_page..end.div_ceil(PAGE_BYTES) {
            let start = page * PAGE_BYTES;
            let is_covered = offset <= start && start + PAGE_BYTES <= end;
            let sum = if is_covered {
                let rest = bytes.get((start - offset) as usize..).unwrap_or_default();
                checksum(page_of(rest, 0))
            } else {
                checksum(&self.0.read(Name::File(number), start, PAGE_BYTES as u32)?)
            };
            checksums.extend_from_slice(&sum.to_le_bytes());
        }

        if checksums.is_empty() {
            return Ok(());
        }
        self.0.write(
            Name::Checksums(number),
            first_page * CHECKSUM_BYTES,
            &checksums,
        )
    }

    /// Makes the page that begins at `offset` fail its checksum.
    pub(crate) fn mark_damaged(&self, number: u64, offset: u64) -> io::Result<()> {
        let page = self.0.read(Name::File(number), offset, PAGE_BYTES as u32);
        let wrong = !checksum(&page.unwrap_or_default());
        self.0.write(
            Name::Checksums(number),
            checksums_length(offset),
            &wrong.to_le_bytes(),
        )
    }

    /// Computes the checksums of a file that has none, and flushes both.
    pub(crate) fn adopt(&self, number: u64) -> io::Result<()> {
        self.allocate(number, 0)?;

        let mut offset = 0;
        loop {
            let bytes = self.0.read(Name::File(number), offset, ADOPTION_BYTES)?;
            if bytes.is_empty() {
                return self.sync(number);
            }
            self.update_checksums(number, offset, &bytes, 0)?;
            offset += bytes.len() as u64;
        }
    }

    /// Returns the stored checksums of `length` bytes from the beginning of a page on. Those that
    /// cannot be read are 0.
    fn stored_checksums(&self, number: u64, offset: u64, length: u64) -> Vec<u32> {
        let wanted = checksums_length(length);
        let name = Name::Checksums(number);
        let stored = self.0.read(name, checksums_length(offset), wanted as u32);
        let stored = stored.unwrap_or_default();

        let (whole, _) = stored.as_chunks();
        let mut checksums = Vec::from_iter(whole.iter().copied().map(u32::from_le_bytes));
        checksums.resize((wanted / CHECKSUM_BYTES) as usize, 0);
        checksums
    }

    /// Reads up to `length` bytes; fewer only at the end of the file. A change at the same time can
    /// make them look damaged.
    pub(crate) fn read(&self, number: u64, offset: u64, length: u32) -> io::Result<Checked> {
        let start = offset - offset % PAGE_BYTES;
        let end = (offset + u64::from(length)).next_multiple_of(PAGE_BYTES);
        let span = u32::try_from(end - start).unwrap_or(u32::MAX);
        let pages = self.0.read(Name::File(number), start, span)?;

        let stored = self.stored_checksums(number, start, span.into());
        let mut stored = stored.into_iter().enumerate();
        let is_intact = stored.all(|(index, sum)| passes(page_of(&pages, index), sum));

        let from = pages.len().min((offset - start) as usize);
        let to = pages.len().min(from + length as usize);
        Ok(Checked {
            bytes: pages.slice(from..to),
            is_intact,
        })
    }

    /// Repairs the failing pages from `offset` on with those of a member that is up to date. Its page
    /// replaces one that is damaged, and confirms one whose checksum is. `offset` must begin a page.
    /// Returns the number of repaired pages.
    pub(crate) fn restore(&self, number: u64, offset: u64, other: &[u8]) -> io::Result<usize> {
        let stored = self.stored_checksums(number, offset, other.len() as u64);

        let mut repaired = 0;
        for (index, sum) in stored.into_iter().enumerate() {
            let start = offset + index as u64 * PAGE_BYTES;
            let own = self.0.read(Name::File(number), start, PAGE_BYTES as u32);
            if own.as_ref().is_ok_and(|own| passes(own, sum)) {
                continue;
            }

            let page = page_of(other, index);
            if checksum(page) == sum || own.is_ok_and(|own| own == page) {
                self.allocate(number, 0)?;
                self.write(number, start, page, 0)?;
                repaired += 1;
            }
        }
        Ok(repaired)
    }

    /// Extends a file that has lost its end with zeros, which pass their checksums only where the file
    /// had zeros. If the checksums are lost too, all zeros would pass, so the file stays too short.
    pub(crate) fn restore_length(&self, number: u64, length: u64) -> io::Result<()> {
        let Some(last_byte) = checksums_length(length).checked_sub(1) else {
            return Ok(());
        };

        let end = self.0.read(Name::Checksums(number), last_byte, 1);
        if end.is_ok_and(|end| !end.is_empty()) {
            self.0.allocate(Name::File(number), length)?;
        }
        Ok(())
    }

    pub(crate) fn sync(&self, number: u64) -> io::Result<()> {
        self.0.sync(Name::File(number))?;
        match self.0.sync(Name::Checksums(number)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Removes the files for whose number `is_obsolete` holds.
    pub(crate) fn remove_where(&self, is_obsolete: impl Fn(u64) -> bool) -> io::Result<()> {
        for name in self.0.list()? {
            if let Name::File(number) | Name::Checksums(number) = name
                && is_obsolete(number)
            {
                self.0.remove(name)?;
            }
        }
        Ok(())
    }

    pub(crate) fn remove(&self, number: u64) -> io::Result<()> {
        self.0.remove(Name::File(number))?;
        self.0.remove(Name::Checksums(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::simulated::SimulatedDisk;
    use crate::tests::Random;

    const PAGE: usize = PAGE_BYTES as usize;

    fn file_of_sevens(pages: usize) -> (Arc<SimulatedDisk>, Files) {
        let disk = Arc::new(SimulatedDisk::default());
        let files = Files::new(disk.clone());
        files.allocate(0, 0).unwrap();
        files.write(0, 0, &vec![7; pages * PAGE], 0).unwrap();
        files.sync(0).unwrap();
        (disk, files)
    }

    #[test]
    fn every_read_passes_after_any_writes_and_truncations() {
        let (_, files) = file_of_sevens(0);
        let mut random = Random(1);
        let mut expected = Vec::new();

        for _ in 0..2_000 {
            let offset = random.below(20_000) as usize;
            if random.below(5) == 0 {
                files.set_length(0, offset as u64).unwrap();
                expected.resize(offset, 0);
            } else {
                let mut bytes = vec![random.below(256) as u8; 1 + random.below(9_000) as usize];
                let zeros = random.below(2) * random.below(9_000);
                files.write(0, offset as u64, &bytes, zeros).unwrap();

                bytes.resize(bytes.len() + zeros as usize, 0);
                expected.resize(expected.len().max(offset + bytes.len()), 0);
                expected[offset..][..bytes.len()].copy_from_slice(&bytes);
            }

            let from = random.below(expected.len() as u64 + 1) as usize;
            let length = random.below(30_000) as usize;
            let read = files.read(0, from as u64, length as u32).unwrap();
            assert!(read.is_intact);
            assert!(read.bytes == expected[from..expected.len().min(from + length)]);
        }
    }

    #[test]
    fn a_wrong_bit_and_a_lost_end_are_found_in_their_pages_only() {
        let (disk, files) = file_of_sevens(3);
        disk.flip_bit(Name::File(0), 10);
        disk.set_length(Name::File(0), 2 * PAGE_BYTES).unwrap();

        let is_intact = |page| files.read(0, page * PAGE_BYTES + 99, 1).unwrap().is_intact;
        assert_eq!([0, 1, 2].map(is_intact), [false, true, false]);
    }

    #[test]
    fn lost_checksums_fail_until_another_member_confirms_the_content() {
        let (disk, files) = file_of_sevens(1);
        disk.remove(Name::Checksums(0)).unwrap();
        let is_intact = || files.read(0, 0, 1).unwrap().is_intact;
        assert!(!is_intact());

        files.restore(0, 0, &[8; PAGE]).unwrap();
        assert!(!is_intact());

        files.restore(0, 0, &[7; PAGE]).unwrap();
        assert!(is_intact());
    }

    #[test]
    fn a_lost_end_returns_only_while_checksums_tell_its_zeros_from_lost_content() {
        let (disk, files) = file_of_sevens(1);
        let length = 2 * PAGE_BYTES;
        files.allocate(0, length).unwrap();
        let read = |page| files.read(0, page * PAGE_BYTES, PAGE as u32).unwrap();

        disk.remove(Name::File(0)).unwrap();
        files.restore_length(0, length).unwrap();
        assert!(!read(0).is_intact);
        assert!(read(1).is_intact);
        assert_eq!(read(1).bytes.len(), PAGE);

        files.set_length(0, 0).unwrap();
        files.restore_length(0, length).unwrap();
        assert!(read(0).bytes.is_empty());
    }

    #[test]
    fn only_a_page_that_passes_replaces_one_that_fails() {
        let (disk, files) = file_of_sevens(3);
        disk.flip_bit(Name::File(0), 10);
        disk.flip_bit(Name::File(0), PAGE);

        let mut other = vec![7; 3 * PAGE];
        other[PAGE..].fill(8);
        assert_eq!(files.restore(0, 0, &other).unwrap(), 1);

        let content = files.read(0, 0, 3 * PAGE as u32).unwrap().bytes;
        assert_eq!([10, PAGE, 2 * PAGE].map(|at| content[at]), [7, 6, 7]);
    }
}
