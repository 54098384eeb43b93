//! Reads one history file as a stream: the header, then each event with its line number.
//!
//! The first byte selects the encoding. An incomplete last line or record is skipped, because its
//! writer may have been killed. Anything else that cannot be read is an error.

use crate::binary::{Decoder, MAGIC};
use crate::error::HistoryError;
use crate::event::{Event, Header};
use crate::scan::Fields;
use std::io::BufRead;

/// Maximum line length. A file with a longer line is rejected.
const LINE_BYTES: usize = 1 << 20;
/// The prefix of every JSON header that this crate writes.
const BEGINNING: &[u8] = b"{\"packhorse_history\":";

/// A reader for one history file.
#[derive(Debug)]
pub struct Source<R> {
    name: String,
    reader: R,
    header: Header,
    line: Vec<u8>,
    number: u64,
    fields: Fields,
    at_ns: u64,
    cut: bool,
    /// Present if the file is binary.
    decoder: Option<Decoder>,
}

impl<R: BufRead> Source<R> {
    /// Reads the header. `name` identifies the file in errors and violations. Returns `None` if the
    /// header is incomplete, which means that the writer was killed before it did anything.
    pub fn open(name: String, reader: R) -> Result<Option<Source<R>>, HistoryError> {
        let header = Header {
            run: 0,
            process: String::new(),
            pid: 0,
            incarnation: 0,
            clock: String::new(),
            mono_ns: 0,
            wall_ns: 0,
        };
        let mut source = Source {
            name,
            reader,
            header,
            line: Vec::new(),
            number: 0,
            fields: Fields::default(),
            at_ns: 0,
            cut: false,
            decoder: None,
        };

        if source.is_binary()? {
            return source.open_binary();
        }

        if !source.read_line()? {
            // Tell a header that was cut short from a file that is no history.
            let compared = source.line.len().min(BEGINNING.len());
            let cut = source.line[..compared] == BEGINNING[..compared];
            return if cut {
                Ok(None)
            } else {
                Err(source.error("not a history: it has no first line"))
            };
        }

        source.header = source
            .fields
            .header(&source.line)
            .map_err(|what| source.error(what))?;
        Ok(Some(source))
    }

    /// A binary file begins with `p`, and a JSON file with a brace or a space.
    fn is_binary(&mut self) -> Result<bool, HistoryError> {
        let first = self.reader.fill_buf().map(|bytes| bytes.first().copied());
        Ok(first.map_err(|error| self.error(format!("cannot read: {error}")))? == Some(MAGIC[0]))
    }

    fn open_binary(mut self) -> Result<Option<Source<R>>, HistoryError> {
        self.number = 1;
        self.read_bytes(MAGIC.len() as u64)?;
        if self.line.len() < MAGIC.len() && MAGIC.starts_with(&self.line) {
            return Ok(None);
        }
        if self.line != MAGIC {
            return Err(
                self.error("not a history of this version: the file must begin with `phHIST1`")
            );
        }
        if !self.read_record()? {
            return Ok(None);
        }

        let mut decoder = Decoder::default();
        decoder
            .header(&mut self.line, &mut self.fields)
            .map_err(|what| self.error(what))?;
        self.header = self
            .fields
            .header(&self.line)
            .map_err(|what| self.error(what))?;
        decoder.begin(self.header.mono_ns);
        self.decoder = Some(decoder);
        Ok(Some(self))
    }

    /// Reads the next record of a binary file into `line`. Returns false if there is no complete
    /// record.
    fn read_record(&mut self) -> Result<bool, HistoryError> {
        // The length is a varint of at most three bytes.
        let mut length = 0u64;
        for shift in [0, 7, 14] {
            self.read_bytes(1)?;
            let Some(&byte) = self.line.first() else {
                self.cut = shift > 0;
                return Ok(false);
            };
            length |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                self.read_bytes(length)?;
                self.cut = (self.line.len() as u64) < length;
                return Ok(!self.cut);
            }
        }
        Err(self.error("a record of more than 2 MiB"))
    }

    /// Reads `count` bytes into `line`, or fewer at the end of the file.
    fn read_bytes(&mut self, count: u64) -> Result<(), HistoryError> {
        self.line.clear();
        let mut missing = count as usize;
        while missing > 0 {
            let available = match self.reader.fill_buf() {
                Ok(available) => available,
                Err(error) => return Err(self.error(format!("cannot read: {error}"))),
            };
            let taken = available.len().min(missing);
            if taken == 0 {
                break;
            }

            self.line.extend_from_slice(&available[..taken]);
            self.reader.consume(taken);
            missing -= taken;
        }
        Ok(())
    }

    /// Advances to the next event. Returns false at the end of the file.
    pub fn advance(&mut self) -> Result<bool, HistoryError> {
        let complete = if self.decoder.is_some() {
            self.number += 1;
            self.read_record()
        } else {
            self.read_line()
        };
        if !complete? {
            return Ok(false);
        }
        if let Some(decoder) = &mut self.decoder {
            decoder
                .event(&mut self.line, &mut self.fields)
                .map_err(|what| self.error(what))?;
        }

        self.at_ns = self
            .fields
            .at_ns(&self.line)
            .map_err(|what| self.error(what))?;
        Ok(true)
    }

    /// Returns the current event.
    pub fn event(&self) -> Result<Event<'_>, HistoryError> {
        self.fields
            .event(&self.line)
            .map_err(|what| self.error(what))
    }

    /// Returns the monotonic time of the current event.
    pub fn at_ns(&self) -> u64 {
        self.at_ns
    }

    /// Returns the line number of the current event, from 1. In a binary file, this is the record
    /// number.
    pub fn line(&self) -> u64 {
        self.number
    }

    /// The file's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the file's header.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Whether the file ended in the middle of a line or record.
    pub fn is_cut(&self) -> bool {
        self.cut
    }

    fn error(&self, what: impl Into<String>) -> HistoryError {
        HistoryError::new(&self.name, self.number, what)
    }

    /// Reads the next line and parses it into `fields`. Returns false if there is no complete line.
    fn read_line(&mut self) -> Result<bool, HistoryError> {
        self.line.clear();
        self.number += 1;
        let mut limited = std::io::Read::take(&mut self.reader, LINE_BYTES as u64);
        let read = limited
            .read_until(b'\n', &mut self.line)
            .map_err(|error| self.error(format!("cannot read: {error}")))?;
        if read == 0 {
            return Ok(false);
        }

        let has_newline = self.line.pop_if(|last| *last == b'\n').is_some();
        if !has_newline {
            if read == LINE_BYTES {
                return Err(self.error(format!("a line of more than {LINE_BYTES} bytes")));
            }

            // The writer was killed during this write, so it never performed the action that the
            // line records.
            self.cut = true;
            return Ok(false);
        }

        self.fields
            .scan(&mut self.line)
            .map_err(|what| HistoryError::new(&self.name, self.number, what))?;
        Ok(true)
    }
}
