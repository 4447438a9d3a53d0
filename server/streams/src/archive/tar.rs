//! The snapshot format of nats-server 2.10 to 2.14: a tar archive of the stream's directory.

use super::file_store::FileStore;
use super::input::{Input, Parsed, Stop, require};
use super::records::Records;
use std::ops::Range;

const BLOCK_BYTES: u64 = 512;

// The fields of a tar header.
const NAME: Range<usize> = 0..100;
const SIZE: Range<usize> = 124..136;
const CHECKSUM: Range<usize> = 148..156;
const TYPE_FLAG: usize = 156;
const PREFIX: Range<usize> = 345..500;

#[derive(Debug, Default)]
pub struct Reader {
    /// The path of the current file.
    name: String,
    /// The current file holds the PAX attributes of the next, which may include a long name.
    is_attributes: bool,
    /// The path of the next file, from PAX attributes.
    long_name: Option<String>,
    /// The unread bytes of the current file.
    left: u64,
    /// The bytes between the end of the current file and the next header.
    padding: u64,
    store: FileStore,
}

/// The text of a field, up to its first zero byte.
fn text(field: &[u8]) -> String {
    String::from_utf8_lossy(field.split(|&byte| byte == 0).next().unwrap_or_default()).into_owned()
}

impl Reader {
    /// Reads a header or a part of a file. Returns whether the archive has ended.
    pub fn step(&mut self, input: &mut Input<'_>, records: &mut Records) -> Parsed<bool> {
        if self.left == 0 {
            return self.read_header(input);
        }
        let arrived = input.0.len().min(self.left as usize);
        let mut content = Input(&input.0[..arrived]);
        if self.is_attributes {
            let lines = text(content.bytes(self.left)?);
            self.long_name = lines.lines().find_map(|line| Some(line.split_once(" path=")?.1.to_owned()));
        } else {
            self.store.read(&self.name, &mut content, self.left, records).map_err(|stop| match stop {
                Stop::Short if (arrived as u64) < self.left => Stop::Short,
                Stop::Short => Stop::Invalid(format!("{:.300?} is damaged", self.name)),
                Stop::Invalid(why) => Stop::Invalid(format!("{:.300?}: {why}", self.name)),
            })?;
        }
        let consumed = (arrived - content.0.len()) as u64;
        input.bytes(consumed)?;
        self.left -= consumed;
        Ok(false)
    }

    /// Returns true at the two zero blocks that end the archive.
    fn read_header(&mut self, input: &mut Input<'_>) -> Parsed<bool> {
        input.bytes(self.padding)?;
        let header = input.bytes(BLOCK_BYTES)?;
        if header == [0; BLOCK_BYTES as usize] {
            require(input.bytes(BLOCK_BYTES)? == header, "the archive is damaged")?;
            self.store.check_complete()?;
            return Ok(true);
        }
        let octal = |field| u64::from_str_radix(text(field).trim(), 8).ok();
        // The checksum counts its own field as spaces.
        let summed = header[..CHECKSUM.start].iter().chain(&[b' '; 8]).chain(&header[CHECKSUM.end..]);
        let sum = summed.map(|&byte| u64::from(byte)).sum();
        let size = octal(&header[SIZE]).filter(|_| octal(&header[CHECKSUM]) == Some(sum));
        self.left = size.ok_or_else(|| Stop::invalid("the archive is damaged or has an unknown format"))?;
        self.padding = self.left.wrapping_neg() % BLOCK_BYTES;
        self.is_attributes = header[TYPE_FLAG] == b'x';
        let name =
            self.long_name.take().unwrap_or(format!("{}/{}", text(&header[PREFIX]), text(&header[NAME])));
        self.name = name.replace('\\', "/").trim_start_matches('/').to_owned();
        Ok(false)
    }

    /// The approximate memory used.
    pub fn bytes(&self) -> usize {
        self.store.bytes()
    }
}
