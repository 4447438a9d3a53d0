//! Reads text files that people write. Byte order marks and line endings are normalised here, so parsers
//! see plain UTF-8 with LF.

use std::io;
use std::path::Path;
use zeroize::Zeroizing;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Reads a file that must be valid UTF-8 throughout.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&Zeroizing::new(std::fs::read(path)?))
}

/// Reads a file whose comments may be in a legacy 8-bit encoding. Invalid bytes become U+FFFD.
pub fn read_lossy(path: &Path) -> io::Result<String> {
    let bytes = normalise(&Zeroizing::new(std::fs::read(path)?))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Like [`read`], for bytes that are already in memory.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let bytes = normalise(bytes)?;
    std::str::from_utf8(&bytes).map(str::to_owned).map_err(|error| {
        let line = line_at(&bytes, error.valid_up_to());
        invalid(format!("line {line} is not UTF-8 (Latin-1 or Windows-1252?): save the file as UTF-8"))
    })
}

/// The number of the line that contains the byte at `offset`, counted from 1.
fn line_at(bytes: &[u8], offset: usize) -> usize {
    bytes[..offset].split(|&byte| byte == b'\n').count()
}

fn normalise(bytes: &[u8]) -> io::Result<Zeroizing<Vec<u8>>> {
    if let Some(encoding) = foreign_encoding(bytes) {
        return Err(invalid(format!("the file is {encoding}: save it as UTF-8 text")));
    }
    let line_end = if bytes.contains(&b'\n') { b'\n' } else { b'\r' };
    let mut text = Zeroizing::new(Vec::with_capacity(bytes.len()));
    for (number, line) in (1..).zip(bytes.split(|&byte| byte == line_end)) {
        if line.contains(&0) {
            return Err(invalid(format!(
                "line {number} contains a NUL byte: remove it, or restore the file"
            )));
        }
        text.extend((number > 1).then_some(b'\n'));
        // Concatenated files have a mark at the start of each part.
        let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line);
        text.extend_from_slice(line.strip_suffix(b"\r").unwrap_or(line));
    }
    Ok(text)
}

fn foreign_encoding(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Some("UTF-32"),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..=127, 0, 1..=127, 0, ..] | [0, 1..=127, 0, 1..=127, ..] => {
            Some("UTF-16")
        }
        [0x1f, 0x8b, ..] => Some("compressed with gzip"),
        _ => None,
    }
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
