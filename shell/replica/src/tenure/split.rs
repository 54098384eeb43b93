//! Splits a write into changes of a size that does not hold up heartbeats on a slow link.

use crate::change::{Path, Pieces, Write};
use crate::disk::is_zeros;
use bytes::Bytes;

const MAX_DATA_BYTES: usize = 128 << 10;

/// Returns at least one write. Zeros at the end, such as padding, travel as a count.
pub(super) fn split(path: &Path, mut offset: u64, mut pieces: Vec<Bytes>) -> Vec<Write> {
    let mut zeros = 0;
    while let Some(piece) = pieces.pop_if(|piece| is_zeros(piece)) {
        zeros += piece.len();
    }

    let write_at = |offset| Write {
        path: path.clone(),
        offset,
        pieces: Pieces::default(),
        zeros: 0,
    };
    let mut writes = Vec::new();
    let mut write = write_at(offset);
    let mut room = MAX_DATA_BYTES;

    for mut piece in pieces {
        while !piece.is_empty() {
            if room == 0 {
                writes.push(std::mem::replace(&mut write, write_at(offset)));
                room = MAX_DATA_BYTES;
            }

            let part = piece.split_to(room.min(piece.len()));
            room -= part.len();
            offset += part.len() as u64;
            write.pieces.0.push(part);
        }
    }

    write.zeros = u32::try_from(zeros).expect("a write is smaller than a segment");
    writes.push(write);
    writes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_consecutive_and_only_final_zeros_are_counted() {
        let piece = |byte, length| Bytes::from(vec![byte; length]);
        let pieces = vec![
            piece(0, 10),
            piece(7, 2 * MAX_DATA_BYTES),
            piece(0, 3),
            piece(0, 4),
        ];

        let writes = split(&Path("file".into()), 100, pieces);
        let parts = writes.iter();
        let parts = parts.map(|write| (write.offset as usize, write.pieces.length(), write.zeros));
        let expected = [
            (100, MAX_DATA_BYTES, 0),
            (100 + MAX_DATA_BYTES, MAX_DATA_BYTES, 0),
            (100 + 2 * MAX_DATA_BYTES, 10, 7),
        ];
        assert_eq!(Vec::from_iter(parts), expected);
    }
}
