//! Takes the body out of a frame that is too large to buffer. What remains is the same frame with
//! an empty body.

/// The most bytes that a frame may have besides its body. The fields of a message can take two
/// bytes per character.
pub const MAX_FIELDS_BYTES: usize = 4 * packhorse_content::FIELDS_BYTES as usize;

/// A frame whose large body is taken out as it arrives.
#[derive(Debug)]
pub struct SplitFrame {
    /// The frame without its body, as far as it has arrived.
    frame: Vec<u8>,
    body_left: usize,
    /// The missing bytes of the fields that follow the body.
    fields_left: usize,
}

impl SplitFrame {
    /// Begins to split a frame, and deducts the body from the two lengths in it.
    ///
    /// `front` is what precedes the body. It starts with the 32-bit length of the rest of the
    /// frame, and ends with a 32-bit length that includes the body. The caller has checked that the
    /// body lies within the frame.
    pub fn new(front: &[u8], body_length: usize) -> SplitFrame {
        let mut frame = front.to_vec();
        let shorten = |length: &mut [u8; 4]| {
            let shortened = u32::from_be_bytes(*length) - body_length as u32;
            *length = shortened.to_be_bytes();
            shortened as usize
        };

        let inner_length = frame
            .last_chunk_mut()
            .expect("the front ends with a length");
        shorten(inner_length);
        let outer_length = frame
            .first_chunk_mut()
            .expect("the front starts with a length");
        let frame_length = 4 + shorten(outer_length);

        SplitFrame {
            fields_left: frame_length - frame.len(),
            frame,
            body_left: body_length,
        }
    }

    /// Takes the frame's next bytes off `input`, and returns those that belong to the body.
    pub fn push<'i>(&mut self, input: &mut &'i [u8]) -> &'i [u8] {
        let (body, rest) = input.split_at(self.body_left.min(input.len()));
        self.body_left -= body.len();

        let (fields, rest) = rest.split_at(self.fields_left.min(rest.len()));
        self.fields_left -= fields.len();
        self.frame.extend_from_slice(fields);

        *input = rest;
        body
    }

    /// Returns the frame without its body, once it is complete.
    pub fn complete(&self) -> Option<&[u8]> {
        (self.body_left == 0 && self.fields_left == 0).then_some(&self.frame[..])
    }
}
