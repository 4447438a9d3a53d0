//! The snapshots of nats-server 2.10 to 2.14: a tar archive of the stream's directory.

use super::file_store::FileStore;
use super::input::{Input, Parsed, Stop, require};
use super::records::Records;

const BLOCK_BYTES: u64 = 512;

#[derive(Debug, Default)]
pub struct Reader {
    name: String,
    /// The current file holds the PAX attributes of the next, which may include a long name.
    is_attributes: bool,
    long_name: Option<String>,
    left: u64,
    padding: u64,
    store: FileStore,
}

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
            self.store.read(&self.name, (&mut content, self.left), records).map_err(|stop| match stop {
                Stop::Short if (arrived as u64) < self.left => Stop::Short,
                Stop::Short => Stop::Invalid(format!("{:.300?} is damaged", self.name)),
                Stop::Invalid(why) => Stop::Invalid(format!("{:.300?}: {why}", self.name)),
            })?;
        }
        self.left -= input.bytes((arrived - content.0.len()) as u64)?.len() as u64;
        Ok(false)
    }

    fn read_header(&mut self, input: &mut Input<'_>) -> Parsed<bool> {
        input.bytes(self.padding)?;
        let header = input.bytes(BLOCK_BYTES)?;
        if header == [0; BLOCK_BYTES as usize] {
            require(input.bytes(BLOCK_BYTES)? == header, "the archive is damaged")?;
            return self.store.end().map(|()| true);
        }
        let octal = |field| u64::from_str_radix(text(field).trim(), 8).ok();
        let sum =
            header[..148].iter().chain(&[b' '; 8]).chain(&header[156..]).map(|&byte| u64::from(byte)).sum();
        let size = octal(&header[124..136]).filter(|_| octal(&header[148..156]) == Some(sum));
        self.left =
            size.ok_or_else(|| Stop::Invalid("the archive is damaged or has an unknown format".to_owned()))?;
        (self.padding, self.is_attributes) = (self.left.wrapping_neg() % BLOCK_BYTES, header[156] == b'x');
        let name =
            self.long_name.take().unwrap_or(format!("{}/{}", text(&header[345..500]), text(&header[..100])));
        self.name = name.replace('\\', "/").trim_start_matches('/').to_owned();
        Ok(false)
    }

    pub fn bytes(&self) -> usize {
        self.store.bytes()
    }
}
