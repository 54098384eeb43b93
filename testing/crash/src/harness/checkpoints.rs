//! Inspects the checkpoint files of a data directory: how many checkpoints were written, and whether one is in
//! progress.
//!
//! Of the format in `docs/formats/journal.md`, this module reads only the magic and the checkpoint number.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::SystemTime;

/// The first bytes of a checkpoint file.
const MAGIC: &[u8; 8] = b"phCHECKP";
/// Offset of the checkpoint number.
const NUMBER_AT: usize = 32;

/// The state of the two checkpoint files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoints {
    /// Number of the newest complete checkpoint, which is also how many were written.
    pub(super) newest: u64,
    /// The other file was modified later than the newest checkpoint, so the next one is in progress.
    pub(super) under_way: bool,
}

impl Checkpoints {
    /// Reads the checkpoint files in the data directory `data`.
    pub(super) fn read(data: &Path) -> Checkpoints {
        let mut both: Vec<(u64, SystemTime)> = ["ckpt.A", "ckpt.B"]
            .iter()
            .filter_map(|name| number(&data.join(name)))
            .collect();
        both.sort_unstable();

        match both[..] {
            [] => Checkpoints::default(),
            [(newest, _)] => Checkpoints {
                newest,
                under_way: false,
            },
            [(_, older_at), (newest, newest_at), ..] => Checkpoints {
                newest,
                under_way: older_at > newest_at,
            },
        }
    }
}

/// Returns a file's checkpoint number (0 if it has none yet) and its modification time.
fn number(path: &Path) -> Option<(u64, SystemTime)> {
    let mut file = File::open(path).ok()?;
    let at = file.metadata().and_then(|of| of.modified()).ok()?;
    let mut head = [0; NUMBER_AT + 8];
    let whole = file.read_exact(&mut head).is_ok() && head.starts_with(MAGIC);
    let number = head[NUMBER_AT..].try_into().expect("eight bytes");
    Some((if whole { u64::from_le_bytes(number) } else { 0 }, at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_checkpoint_is_in_progress_if_the_older_file_was_modified_last() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Checkpoints::read(dir.path()), Checkpoints::default());
        let write = |name: &str, number: u64, second: u64| {
            let mut head = MAGIC.to_vec();
            head.resize(NUMBER_AT, 0);
            head.extend_from_slice(&number.to_le_bytes());
            fs::write(dir.path().join(name), head).unwrap();
            let at = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(second);
            File::options()
                .append(true)
                .open(dir.path().join(name))
                .unwrap()
                .set_modified(at)
                .unwrap();
        };

        write("ckpt.A", 7, 100);
        assert_eq!(
            Checkpoints::read(dir.path()),
            Checkpoints {
                newest: 7,
                under_way: false
            }
        );

        write("ckpt.B", 8, 200);
        assert_eq!(
            Checkpoints::read(dir.path()),
            Checkpoints {
                newest: 8,
                under_way: false
            }
        );

        write("ckpt.A", 7, 300);
        assert_eq!(
            Checkpoints::read(dir.path()),
            Checkpoints {
                newest: 8,
                under_way: true
            }
        );
    }
}
