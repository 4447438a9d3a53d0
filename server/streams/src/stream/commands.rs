//! The encoded commands of a log entry, each with its Unix time in nanoseconds.
//!
//! A large payload stays in the buffer in which it arrived. The entry's *outline* has its command with an
//! empty payload, and the payload is inserted when the entry is written or replicated.

use crate::base::disk::BLOCK_BYTES;
use crate::base::{frame, varint};
use crate::machine::command::{self, Command, Message};
use bytes::Bytes;
use std::ops::Range;

/// A command whose first message has its payload outside the outline.
#[derive(Debug)]
pub struct SharedPublish {
    /// The part of the outline from the start of the command to the place of the payload.
    pub range: Range<usize>,
    /// The headers followed by the payload.
    pub whole: Bytes,
    pub payload: Bytes,
}

#[derive(Debug)]
enum Shared {
    Publishes(Vec<SharedPublish>),
    /// All commands, in the buffer of a Raft entry.
    Entry(Bytes),
}

#[derive(Debug, Default)]
pub struct Commands {
    copied: Vec<u8>,
    shared: Option<Box<Shared>>,
    /// What `shared` adds to the length of the encoding.
    shared_bytes: usize,
}

impl From<Vec<u8>> for Commands {
    fn from(copied: Vec<u8>) -> Commands {
        Commands { copied, shared: None, shared_bytes: 0 }
    }
}

impl Commands {
    /// The commands of a Raft entry. A short one is cheaper to copy than to share.
    pub fn of_entry(entry: &Bytes) -> Commands {
        if entry.len() < BLOCK_BYTES {
            return entry.to_vec().into();
        }
        let shared = Some(Box::new(Shared::Entry(entry.clone())));
        Commands { copied: Vec::new(), shared, shared_bytes: entry.len() }
    }

    /// The buffer to which further commands are appended.
    #[inline]
    pub fn end(&mut self) -> &mut Vec<u8> {
        debug_assert!(self.entry().is_none(), "a Raft entry takes no more commands");
        &mut self.copied
    }

    /// Appends a publish. `whole` holds the message's headers and payload.
    pub fn push_shared(&mut self, time: u64, message: Message<'_>, whole: Bytes) {
        let start = self.copied.len();
        command::write_publish(time, Message { payload: &[], ..message }, &mut self.copied);
        self.add_shared(start..self.copied.len(), message.headers.len(), whole);
    }

    /// Appends any command that has a message. `whole` holds the headers and the payload of its first.
    pub fn push_shared_command(&mut self, time: u64, command: &mut Command<'_>, whole: Bytes) {
        let mut encode_with = |payload| {
            command.first_message().expect("the command has a message").payload = payload;
            frame::encode(&(time, &*command))
        };
        // Two encodings first differ in the length of the payload.
        let [other, encoded] = [encode_with(&[0]), encode_with(&[])];
        let place = 1 + encoded.iter().zip(&other).take_while(|(byte, other)| byte == other).count();
        let start = self.copied.len();
        self.copied.extend_from_slice(&encoded);
        let header_bytes = command.first_message().map_or(0, |message| message.headers.len());
        self.add_shared(start..start + place, header_bytes, whole);
    }

    fn add_shared(&mut self, range: Range<usize>, header_bytes: usize, whole: Bytes) {
        let payload = whole.slice(header_bytes..);
        // The outline has one byte of the payload's length.
        self.shared_bytes += varint::length(payload.len() as u64) - 1 + payload.len();
        let shared = self.shared.get_or_insert_with(|| Box::new(Shared::Publishes(Vec::new())));
        let Shared::Publishes(publishes) = &mut **shared else {
            unreachable!("a Raft entry takes no more commands")
        };
        publishes.push(SharedPublish { range, whole, payload });
    }

    /// The length of the full encoding.
    #[inline]
    pub fn length(&self) -> usize {
        self.copied.len() + self.shared_bytes
    }

    #[inline]
    pub fn outline(&self) -> &[u8] {
        self.entry().map_or(&self.copied, |entry| entry)
    }

    /// The buffer that is shared with Raft, if there is one.
    #[inline]
    pub fn entry(&self) -> Option<&Bytes> {
        if let Shared::Entry(entry) = self.shared.as_deref()? { Some(entry) } else { None }
    }

    /// The shared publishes from this position in the outline on.
    #[inline]
    pub fn shared_from(&self, position: usize) -> &[SharedPublish] {
        let Some(Shared::Publishes(publishes)) = self.shared.as_deref() else { return &[] };
        &publishes[publishes.partition_point(|publish| publish.range.start < position)..]
    }

    /// Appends the full encoding. `on_shared` receives each shared buffer with its offset in `out`.
    pub fn append_to(&self, out: &mut Vec<u8>, mut on_shared: impl FnMut(usize, &Bytes)) {
        if let Some(entry) = self.entry() {
            on_shared(out.len(), entry);
            return out.extend_from_slice(entry);
        }
        let mut position = 0;
        for SharedPublish { range, payload, .. } in self.shared_from(0) {
            out.extend_from_slice(&self.copied[position..range.end]);
            varint::replace_zero(payload.len() as u64, out);
            on_shared(out.len(), payload);
            out.extend_from_slice(payload);
            position = range.end;
        }
        out.extend_from_slice(&self.copied[position..]);
    }

    /// A copy of the full encoding.
    pub fn to_vec(&self) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(self.length());
        self.append_to(&mut encoded, |_, _| ());
        encoded
    }

    /// The full encoding for a Raft entry. From then on a long one is shared with that entry, so that neither
    /// Raft nor a flush keeps a copy.
    pub fn seal(&mut self) -> Bytes {
        if self.shared.is_some() || self.copied.len() < BLOCK_BYTES {
            return self.to_vec().into();
        }
        let copied = std::mem::take(&mut self.copied);
        // Raft's tail and the cache count an entry by its length, and allow no more unused capacity.
        let is_tight = copied.capacity() <= copied.len() + copied.len() / 8;
        let entry = if is_tight { Bytes::from(copied) } else { Bytes::copy_from_slice(&copied) };
        *self = Commands::of_entry(&entry);
        entry
    }

    /// Copies the shared buffers into the outline, and returns it.
    pub fn join(&mut self) -> &[u8] {
        if self.shared.is_some() {
            *self = self.to_vec().into();
        }
        &self.copied
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::TaskRecords;

    #[test]
    fn a_sealed_entry_takes_the_buffer_unless_much_of_it_is_unused() {
        for (capacity, is_taken) in [(80_000, true), (90_000, true), (90_001, false)] {
            let mut commands = Commands::from(Vec::with_capacity(capacity));
            commands.end().resize(80_000, 7);
            let buffer = commands.outline().as_ptr();
            let entry = commands.seal();
            assert_eq!(entry.as_ptr() == buffer, is_taken, "{capacity}");
            assert!(entry == [7; 80_000][..] && commands.length() == entry.len());
            assert!(std::ptr::eq(commands.outline(), &entry[..]));
        }
    }

    #[test]
    fn sharing_does_not_change_the_encoding() {
        let mut commands = Commands::default();
        let mut expected = Vec::new();
        for length in [1, 127, 128, 16_383, 16_384, 1 << 21] {
            let whole = Bytes::from([&b"head"[..], &vec![7; length]].concat());
            let message = Message { subject: "a", headers: b"head", payload: &whole[4..] };
            commands.push_shared(5, message, whole.clone());
            frame::append(&(5_u64, Command::Publish(message)), &mut expected);
            let stored = vec![message, Message { payload: b"later", ..message }];
            let mut records = Command::TaskRecords(TaskRecords { stored, ..TaskRecords::default() });
            frame::append(&(5_u64, &records), &mut expected);
            commands.push_shared_command(5, &mut records, whole.clone());
            if length % 2 == 0 {
                frame::append(&(6_u64, Command::Expire), commands.end());
                frame::append(&(6_u64, Command::Expire), &mut expected);
            }
            assert_eq!(commands.length(), expected.len());
            assert!(commands.to_vec() == expected);
        }
        assert!(command::are_valid(commands.outline()));
    }
}
