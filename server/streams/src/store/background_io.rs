//! Background file writes, split into operations that are small enough not to delay a flush for long.

use super::encryption::{Encryptor, TRAILER_BYTES};
use crate::base::disk::{Action, BLOCK_BYTES, FileName};
use crate::index::block_bytes::BlockBytes;
use std::collections::VecDeque;
use std::sync::Arc;

/// The size of a write, unless the flushes are larger.
const WRITE_BYTES: u64 = 256 << 10;
/// Each write of zeros delays one flush, and makes room for one per block. At this size, fewer than one flush
/// in a hundred is delayed.
const WRITE_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug)]
struct Piece {
    bytes: BlockBytes,
    /// The encryptor and the seed of the piece's position. Set until the bytes are encrypted.
    encryption: Option<(Arc<Encryptor>, u64)>,
}

impl Piece {
    /// The bytes as they are written to disk. The first call encrypts them, if necessary.
    fn stored(&mut self) -> &BlockBytes {
        if let Some((encryptor, seed)) = self.encryption.take() {
            let mut copy = Vec::with_capacity(self.bytes.length() + TRAILER_BYTES);
            for part in self.bytes.parts() {
                copy.extend_from_slice(part);
            }
            encryptor.encrypt(&mut copy, 0, seed, &[]);
            self.bytes = copy.into();
        }
        &self.bytes
    }
}

/// Appends to a file. The bytes are shared with their owner until they are written.
#[derive(Debug)]
pub struct Appender {
    pub file: FileName,
    pieces: VecDeque<Piece>,
    /// The length of the file once all pieces are written. Bytes that no piece covers are zeros.
    pub length: u64,
    /// The offset of the next write.
    written: u64,
    /// How many bytes of the first piece are written.
    piece_offset: usize,
    /// The operation that creates the file has been issued.
    pub has_created: bool,
}

impl Appender {
    /// At offset 0, the file is created before the first write.
    pub fn new(file: FileName, offset: u64) -> Appender {
        Appender {
            file,
            pieces: VecDeque::new(),
            length: offset,
            written: offset,
            piece_offset: 0,
            has_created: false,
        }
    }

    pub fn zeros(file: FileName, length: u64) -> Appender {
        Appender { length, ..Appender::new(file, 0) }
    }

    pub fn push(&mut self, piece: &BlockBytes) {
        self.length += piece.length() as u64;
        self.pieces.push_back(Piece { bytes: piece.clone(), encryption: None });
    }

    /// The piece is encrypted just before it is written, so that no second copy of it waits for the disk.
    pub fn push_encrypted(&mut self, piece: &BlockBytes, encryptor: &Arc<Encryptor>, seed: u64) {
        self.length += (piece.length() + TRAILER_BYTES) as u64;
        self.pieces
            .push_back(Piece { bytes: piece.clone(), encryption: Some((Arc::clone(encryptor), seed)) });
    }

    pub fn is_backlogged(&self) -> bool {
        self.length.saturating_sub(self.written) > 2 * WRITE_BYTES
    }

    /// The next operation. `is_complete` means that no more pieces will be pushed. The last write also syncs
    /// the file, so it is held back until then. Writes grow to `flush_bytes`, the size of the recent flushes,
    /// because a checkpoint would otherwise fall behind the log.
    pub fn next(&mut self, is_complete: bool, flush_bytes: u64) -> Option<(FileName, Action)> {
        let left = self.length.saturating_sub(self.written);
        let held_back = if is_complete { 0 } else { WRITE_BYTES };
        if left <= held_back {
            return None;
        }
        if self.written == 0 && !self.has_created {
            self.has_created = true;
            return Some((self.file, Action::Create));
        }
        let bytes_max = if self.pieces.is_empty() {
            WRITE_BYTES_MAX
        } else if is_complete {
            flush_bytes.next_power_of_two().clamp(WRITE_BYTES, WRITE_BYTES_MAX)
        } else {
            WRITE_BYTES
        };
        let length = (left.min(bytes_max) as usize).next_multiple_of(BLOCK_BYTES);
        let offset = self.written;
        let mut bytes = Vec::with_capacity(length);
        while bytes.len() < length
            && let Some(piece) = self.pieces.front_mut().map(Piece::stored)
        {
            let [first, second] = piece.parts();
            let rest = match self.piece_offset.checked_sub(first.len()) {
                Some(offset) => &second[offset..],
                None => &first[self.piece_offset..],
            };
            let taken = rest.len().min(length - bytes.len());
            bytes.extend_from_slice(&rest[..taken]);
            self.piece_offset += taken;
            if self.piece_offset == piece.length() {
                self.pieces.pop_front();
                self.piece_offset = 0;
            }
        }
        bytes.resize(length, 0);
        self.written += length as u64;
        Some((self.file, Action::Write { offset, bytes, sync: self.written >= self.length }))
    }
}

/// Files that become durable together.
#[derive(Debug)]
pub struct FileSet<const N: usize> {
    pub files: [Appender; N],
    is_directory_synced: bool,
}

impl<const N: usize> FileSet<N> {
    pub fn new(files: [Appender; N]) -> FileSet<N> {
        FileSet { files, is_directory_synced: false }
    }

    pub fn created(&self) -> impl Iterator<Item = FileName> {
        self.files.iter().filter(|appender| appender.has_created).map(|appender| appender.file)
    }

    /// The next operation. `None` with `is_complete` means that everything is durable.
    pub fn next(&mut self, is_complete: bool, flush_bytes: u64) -> Option<(FileName, Action)> {
        if let Some(operation) =
            self.files.iter_mut().find_map(|appender| appender.next(is_complete, flush_bytes))
        {
            return Some(operation);
        }
        if !is_complete || self.is_directory_synced {
            return None;
        }
        let file = self.created().next()?;
        self.is_directory_synced = true;
        Some((file, Action::SyncDirectory))
    }
}
