//! Splits the input of a channel into frames.

use ringbolt_streams::FRAME_BYTES_MAX;

const LENGTH_BYTES: usize = 4;
/// A larger reassembly buffer is freed after its frame.
const KEPT_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct FrameReader {
    /// The start of a frame, with its length.
    partial: Vec<u8>,
}

impl FrameReader {
    /// Passes on each complete frame, except empty ones, which are heartbeats. Only a frame that spans inputs
    /// is copied.
    pub fn read(&mut self, mut input: &[u8], mut take: impl FnMut(&[u8])) -> Result<(), String> {
        let mut take = |whole: &[u8]| {
            if whole.len() > LENGTH_BYTES {
                take(&whole[LENGTH_BYTES..]);
            }
        };
        while !input.is_empty() {
            if self.partial.is_empty()
                && let Some(whole) = input.split_off(..bytes_needed(input)?)
            {
                take(whole);
                continue;
            }
            let missing = bytes_needed(&self.partial)? - self.partial.len();
            let (part, rest) = input.split_at(missing.min(input.len()));
            self.partial.reserve_exact(missing);
            self.partial.extend_from_slice(part);
            input = rest;
            if self.partial.len() == bytes_needed(&self.partial)? {
                take(&self.partial);
                self.partial.clear();
                self.partial.shrink_to(KEPT_BYTES_MAX);
            }
        }
        Ok(())
    }
}

fn bytes_needed(start: &[u8]) -> Result<usize, String> {
    match start.first_chunk().map_or(0, |&length| u32::from_le_bytes(length) as usize) {
        length @ ..=FRAME_BYTES_MAX => Ok(LENGTH_BYTES + length),
        length => Err(format!("a frame of {length} bytes exceeds the limit")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Nanos;
    use crate::cluster::channels::Channel;

    #[test]
    fn frames_survive_any_split() {
        let frames = [1, 0, 3, 4096, 4097, 70_000, 0, 5].map(|bytes| vec![bytes as u8; bytes]);
        let mut channel = Channel::default();
        frames.iter().for_each(|frame| channel.push(frame.clone(), Nanos(0)));
        let wire: Vec<u8> = channel.take().1.flatten().collect();
        for bytes in (1..12).chain([4100, wire.len()]) {
            let (mut reader, mut read) = (FrameReader::default(), Vec::new());
            for input in wire.chunks(bytes) {
                reader.read(input, |frame| read.push(frame.to_vec())).expect("valid");
            }
            assert!(read.iter().eq(frames.iter().filter(|frame| !frame.is_empty())), "pieces of {bytes}");
        }
    }

    #[test]
    fn only_a_length_above_the_limit_is_an_error() {
        let read = |length: usize| FrameReader::default().read(&(length as u32).to_le_bytes(), |_| ());
        assert!(read(FRAME_BYTES_MAX).is_ok() && read(FRAME_BYTES_MAX + 1).is_err());
    }
}
