//! Brings a large body from the form in which a client has sent it into the stored form, chunk by
//! chunk.

use super::CHUNK_BYTES;
use super::from_core;
use super::pass::{Coding, Part, Pass};
use crate::artemis::{body_too_large, incomplete_zlib};
use crate::{Error, ErrorKind};
use bytes::Bytes;
use std::ops::Range;

/// The result of [`Importer::push`].
#[derive(Debug)]
pub enum ImportStep {
    /// Nothing can be stored yet.
    Measuring,
    /// The start of the stored content, with all of its fields.
    Front {
        /// Those bytes.
        bytes: Bytes,
        /// The length of all stored content.
        stored_length: u64,
    },
    /// The next part of the stored content, which may be empty.
    Body(Bytes),
}

/// The limits for a Core message.
#[derive(Clone, Copy, Debug)]
pub struct CoreLimits {
    /// For its body after decompression.
    pub body_bytes: u64,
    /// For its stored content.
    pub stored_bytes: u64,
}

impl CoreLimits {
    /// Fails if the stored content is too long.
    pub fn check_stored(self, length: u64) -> Result<(), Error> {
        if length > self.stored_bytes {
            let limit = self.stored_bytes;
            let text = format!(
                "a message must have at most {limit} bytes (limits.max_message_bytes), got {length}"
            );
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        Ok(())
    }
}

/// One way to store a body.
#[derive(Debug)]
struct Form {
    front: Bytes,
    parts: Vec<Part>,
    /// The length of what the parts write, if they fit any body and need no measuring.
    length: Option<u64>,
}

impl Form {
    fn verbatim(front: Bytes, length: u64) -> Form {
        Form {
            front,
            parts: vec![Part::Run(Some(length), Coding::Copy)],
            length: Some(length),
        }
    }
}

#[derive(Debug)]
enum Stage {
    Starting,
    Measuring(Pass),
    Writing(Pass),
    Done,
}

/// The import of one body. It is read twice if its stored length or its validity is not known in
/// advance.
#[derive(Debug)]
pub struct Importer {
    form: Form,
    /// Applies if the body does not fit `form`.
    fallback: Option<Form>,
    is_compressed: bool,
    limits: Option<CoreLimits>,
    /// The length of the body as it was sent.
    total: u64,
    /// Where the next read starts.
    offset: u64,
    stage: Stage,
}

impl Importer {
    fn new(form: Form, fallback: Option<Form>, total: u64) -> Importer {
        Importer {
            form,
            fallback,
            is_compressed: false,
            limits: None,
            total,
            offset: 0,
            stage: Stage::Starting,
        }
    }

    /// Stores a body of `length` bytes unchanged behind `front`.
    pub fn verbatim(front: Bytes, length: u64) -> Importer {
        Importer::new(Form::verbatim(front, length), None, length)
    }

    /// Stores a body unchanged: behind `text_front` if it is UTF-8, and otherwise behind
    /// `bytes_front`.
    pub fn text_or_bytes(text_front: Bytes, bytes_front: Bytes, length: u64) -> Importer {
        let text = Form {
            front: text_front,
            parts: vec![Part::Run(Some(length), Coding::CheckedCopy)],
            length: None,
        };
        Importer::new(text, Some(Form::verbatim(bytes_front, length)), length)
    }

    /// Stores a Core body as AMQP behind `fields`. If no AMQP value holds it exactly, it follows
    /// `raw_fields` as bytes.
    pub(crate) fn core(
        body: from_core::Body,
        fields: Bytes,
        raw_fields: Bytes,
        limits: CoreLimits,
    ) -> Importer {
        let as_bytes = |front| {
            let (parts, length) = from_core::bytes_parts(body);
            Form {
                front,
                parts,
                length,
            }
        };

        let importer = match from_core::typed_parts(body.kind) {
            Some(parts) => {
                let typed = Form {
                    front: fields,
                    parts,
                    length: None,
                };
                Importer::new(typed, Some(as_bytes(raw_fields)), body.length)
            }
            None if body.kind == packhorse_artemis::kind::BYTES => {
                Importer::new(as_bytes(fields), None, body.length)
            }
            None => Importer::new(as_bytes(raw_fields), None, body.length),
        };

        Importer {
            is_compressed: body.is_compressed,
            limits: Some(limits),
            ..importer
        }
    }

    /// Returns whether all of the stored content was produced.
    pub fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    /// Returns the range of the body to push next. It is empty while earlier input is still being
    /// decompressed.
    pub fn next_read(&self) -> Range<u64> {
        match &self.stage {
            Stage::Measuring(pass) | Stage::Writing(pass) if !pass.has_backlog() => {
                self.offset..self.total.min(self.offset + CHUNK_BYTES)
            }
            _ => self.offset..self.offset,
        }
    }

    /// Takes the bytes of [`Importer::next_read`]. Fails, before anything is stored, if the body is
    /// invalid or too large.
    pub fn push(&mut self, chunk: Bytes) -> Result<ImportStep, Error> {
        self.offset += chunk.len() as u64;
        let is_last = self.offset == self.total;

        match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Starting => self.start(),
            Stage::Measuring(pass) => self.measure(pass, chunk, is_last),
            Stage::Writing(mut pass) => {
                let bytes = pass.push(chunk, is_last)?;
                if !pass.is_done() {
                    self.stage = Stage::Writing(pass);
                }
                Ok(ImportStep::Body(bytes.into()))
            }
            Stage::Done => unreachable!("nothing is read after the last chunk"),
        }
    }

    fn start(&mut self) -> Result<ImportStep, Error> {
        if let Some(length) = self.form.length {
            return self.start_writing(length, Vec::new());
        }

        self.offset = 0;
        self.stage = Stage::Measuring(Pass::new(&self.form.parts, self.is_compressed, None));
        Ok(ImportStep::Measuring)
    }

    /// Measures one more chunk. If the body does not fit the form, starts again with the fallback.
    fn measure(
        &mut self,
        mut pass: Pass,
        chunk: Bytes,
        is_last: bool,
    ) -> Result<ImportStep, Error> {
        if pass.push(chunk, is_last).is_err() {
            // If no fallback is left, the form that failed was the one that accepts any bytes. The
            // error must then come from decompression.
            self.form = self.fallback.take().ok_or_else(incomplete_zlib)?;
            return self.start();
        }
        if let Some(limits) = self.limits
            && pass.input_bytes() > limits.body_bytes
        {
            return Err(body_too_large(limits.body_bytes, pass.input_bytes()));
        }

        if pass.is_done() {
            return self.start_writing(pass.written(), pass.into_lengths());
        }
        self.stage = Stage::Measuring(pass);
        Ok(ImportStep::Measuring)
    }

    fn start_writing(&mut self, body_length: u64, lengths: Vec<u32>) -> Result<ImportStep, Error> {
        let stored_length = self.form.front.len() as u64 + body_length;
        if let Some(limits) = self.limits {
            limits.check_stored(stored_length)?;
        }

        self.offset = 0;
        self.stage = Stage::Writing(Pass::new(
            &self.form.parts,
            self.is_compressed,
            Some(lengths),
        ));
        Ok(ImportStep::Front {
            bytes: self.form.front.clone(),
            stored_length,
        })
    }
}
