//! Reads the text files that people write. They may hold secrets, so the bytes are wiped after decoding.

use ringbolt_protocol::text_file::{self, Invalid};
use std::io;
use std::path::Path;
use zeroize::Zeroizing;

pub fn read(path: &Path) -> io::Result<String> {
    decode(std::fs::read(path)?, Invalid::Refuse)
}

pub fn decode(bytes: Vec<u8>, invalid: Invalid) -> io::Result<String> {
    text_file::decode(&Zeroizing::new(bytes), invalid).map_err(io::Error::other)
}
