//! Files that commands read. The name `-` stands for standard input.

use crate::End;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::path::Path;

pub(crate) fn unreadable(path: &Path, error: &io::Error) -> End {
    End::Refused(format!("cannot read {}: {error}", path.display()))
}

fn source(path: &Path) -> io::Result<Box<dyn Read>> {
    Ok(if path == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) })
}

/// Returns the content byte for byte.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, End> {
    let mut bytes = Vec::new();
    source(path).and_then(|mut source| source.read_to_end(&mut bytes)).map_err(|error| unreadable(path, &error))?;
    Ok(bytes)
}

pub(crate) fn read_text(path: &Path) -> Result<String, End> {
    let mut bytes = Vec::new();
    open_text(path).and_then(|mut file| file.read_to_end(&mut bytes)).map_err(|error| unreadable(path, &error))?;
    String::from_utf8(bytes).map_err(|error| {
        let line = error.as_bytes()[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
        End::Refused(format!("{}: line {line}: must be UTF-8", path.display()))
    })
}

/// Opens text as UTF-8, so that it can be read more than once. A pipe is copied to a temporary file.
pub(crate) fn open_text(path: &Path) -> io::Result<File> {
    let (mut source, mut start) = (source(path)?, Vec::new());
    source.by_ref().take(2).read_to_end(&mut start)?;
    // A redirection in Windows PowerShell writes UTF-16.
    let utf16: Option<fn([u8; 2]) -> u16> = match start[..] {
        [0xff, 0xfe] => Some(u16::from_le_bytes),
        [0xfe, 0xff] => Some(u16::from_be_bytes),
        _ if path != "-" && path.is_file() => return File::open(path),
        _ => None,
    };
    if let Some(unit) = utf16 {
        source.read_to_end(&mut start)?;
        let units: Vec<_> = start.as_chunks().0.iter().copied().map(unit).collect();
        return temporary_copy(String::from_utf16(&units).map_err(io::Error::other)?.as_bytes());
    }
    temporary_copy(start.chain(source))
}

fn temporary_copy(mut source: impl Read) -> io::Result<File> {
    let copy = tempfile::tempfile().and_then(|mut copy| {
        io::copy(&mut source, &mut copy)?;
        copy.rewind()?;
        Ok(copy)
    });
    copy.map_err(|error| {
        io::Error::other(format!(
            "cannot copy it to the temporary folder {}: {error}; set TMPDIR to a writable folder with enough space",
            std::env::temp_dir().display()
        ))
    })
}
