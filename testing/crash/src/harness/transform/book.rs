//! A worker's log of the commits that it requested, and of their outcomes. Like an application's database, the log
//! survives the process. A commit is logged before it is requested.

use std::fs::File;
use std::io::Write;
use std::path::Path;

/// A commit that was requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Commit {
    /// The commit's number in the client's session.
    pub(super) counter: u64,
    /// The transaction's number in the history. `None` for the empty transaction that registers the session with the
    /// broker.
    pub(super) tx: Option<u64>,
    /// Once this commit succeeds, all origins below this number have been sent.
    pub(super) origins: u64,
}

/// The log file, and the state that its lines describe.
#[derive(Debug)]
pub(super) struct Book {
    file: File,
    /// The number of the next commit.
    pub(super) next: u64,
    /// The last commit that succeeded.
    pub(super) committed: Option<Commit>,
    /// The commit whose outcome is still unknown.
    pub(super) open: Option<Commit>,
}

impl Book {
    /// Replays what earlier processes wrote, and opens the file for appending.
    pub(super) fn open(path: &Path) -> Result<Book, String> {
        let wrong = |error: std::io::Error| format!("{}: {error}", path.display());
        let text = if path.exists() {
            std::fs::read_to_string(path).map_err(wrong)?
        } else {
            String::new()
        };

        // Discard an incomplete last line. The worker had not yet acted on it.
        let whole = text.rfind('\n').map_or(0, |end| end + 1);
        let file = File::options()
            .create(true)
            .append(true)
            .open(path)
            .map_err(wrong)?;
        file.set_len(whole as u64).map_err(wrong)?;

        let mut book = Book {
            file,
            next: 1,
            committed: None,
            open: None,
        };
        for line in text[..whole].lines() {
            book.read(line)
                .ok_or_else(|| format!("{}: {line:?} is no line of a book", path.display()))?;
        }
        Ok(book)
    }

    fn read(&mut self, line: &str) -> Option<()> {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["ask", counter, tx, origins] => {
                let tx = if tx == "-" {
                    None
                } else {
                    Some(tx.parse().ok()?)
                };
                let asked = Commit {
                    counter: counter.parse().ok()?,
                    tx,
                    origins: origins.parse().ok()?,
                };
                self.next = asked.counter + 1;
                self.open = Some(asked);
            }
            ["yes"] => self.committed = self.open.take(),
            ["no"] => self.open = None,
            _ => return None,
        }
        Some(())
    }

    fn put(&mut self, line: &str) -> Result<(), String> {
        self.file
            .write_all(line.as_bytes())
            .map_err(|error| format!("cannot write a book: {error}"))
    }

    /// Logs a commit that is about to be requested, and returns its number.
    pub(super) fn ask(&mut self, tx: Option<u64>, origins: u64) -> Result<u64, String> {
        let asked = Commit {
            counter: self.next,
            tx,
            origins,
        };
        let tx = tx.map_or("-".to_owned(), |tx| tx.to_string());
        self.put(&format!("ask {} {tx} {origins}\n", asked.counter))?;
        self.next += 1;
        self.open = Some(asked);
        Ok(asked.counter)
    }

    /// Logs the final outcome of the pending commit.
    pub(super) fn learn(&mut self, committed: bool) -> Result<(), String> {
        self.put(if committed { "yes\n" } else { "no\n" })?;
        match self.open.take() {
            Some(asked) if committed => self.committed = Some(asked),
            _ => {}
        }
        Ok(())
    }

    /// Returns the number below which all origins have been sent and committed.
    pub(super) fn origins(&self) -> u64 {
        self.committed.map_or(0, |asked| asked.origins)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restarted_worker_recovers_its_requested_commits() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("book");
        let mut book = Book::open(&path).unwrap();
        assert_eq!(book.next, 1);
        assert_eq!(book.origins(), 0);

        book.ask(None, 0).unwrap();
        book.learn(true).unwrap();
        book.ask(Some(7), 50).unwrap();
        let mut book = Book::open(&path).unwrap();
        let open = Commit {
            counter: 2,
            tx: Some(7),
            origins: 50,
        };
        assert_eq!(book.next, 3);
        assert_eq!(book.open, Some(open));
        assert_eq!(book.origins(), 0);

        book.learn(false).unwrap();
        book.ask(Some(8), 50).unwrap();
        book.learn(true).unwrap();
        book.put("ask 4 9 9").unwrap();

        let book = Book::open(&path).unwrap();
        assert_eq!(book.next, 4);
        assert_eq!(book.open, None);
        assert_eq!(book.origins(), 50);
        assert!(
            Book::open(&path).unwrap().open.is_none(),
            "the line in part is gone"
        );
    }
}
