//! Sequences of background disk operations, each small enough not to delay a flush for long.

use super::disk::{Action, BLOCK_BYTES, FileName};
use super::frame::{self, HEAD_BYTES};
use std::collections::VecDeque;
use std::sync::Arc;

const WRITE_BYTES_MAX: usize = 128 << 10;

/// What is to be in a new file. Nothing is copied or summed before it is written.
#[derive(Clone, Debug, Default)]
pub struct Content {
    /// With the seed of its frame, if it has one.
    pieces: VecDeque<(Arc<Vec<u8>>, Option<u64>)>,
    /// What the pieces leave of it is zeros.
    pub bytes: u64,
    written: u64,
    /// Of the first piece.
    taken: usize,
}

impl Content {
    pub fn zeros(bytes: u64) -> Content {
        Content { bytes, ..Content::default() }
    }

    pub fn push(&mut self, piece: Arc<Vec<u8>>, seed: Option<u64>) {
        self.bytes += (piece.len() + seed.map_or(0, |_| HEAD_BYTES)) as u64;
        self.pieces.push_back((piece, seed));
    }

    fn next_write(&mut self) -> Action {
        let length =
            ((self.bytes - self.written) as usize).min(WRITE_BYTES_MAX).next_multiple_of(BLOCK_BYTES);
        let (offset, mut bytes) = (self.written, Vec::with_capacity(length));
        while bytes.len() < length
            && let Some((piece, seed)) = self.pieces.front_mut()
        {
            if let Some(seed) = seed.take() {
                let head = frame::head(seed, piece).to_vec();
                self.pieces.push_front((Arc::new(head), None));
                continue;
            }
            let end = piece.len().min(self.taken + length - bytes.len());
            bytes.extend_from_slice(&piece[self.taken..end]);
            self.taken = end;
            if end == piece.len() {
                self.pieces.pop_front();
                self.taken = 0;
            }
        }
        bytes.resize(length, 0);
        self.written += length as u64;
        Action::Write { offset, bytes, sync: self.written >= self.bytes }
    }
}

#[derive(Debug)]
enum Step {
    Act(Action),
    Fill(Content),
}

#[derive(Debug, Default)]
pub struct Script(VecDeque<(FileName, Step)>);

impl Script {
    /// Makes those of these files that have some content, durably.
    pub fn making(files: impl IntoIterator<Item = (FileName, Content)>) -> Script {
        let mut script = Script::default();
        for (file, content) in files.into_iter().filter(|(_, content)| content.bytes > 0) {
            script.0.extend([(file, Step::Act(Action::Create)), (file, Step::Fill(content))]);
        }
        let last = script.0.back().expect("there is something to make").0;
        script.0.push_back((last, Step::Act(Action::SyncDirectory)));
        script
    }
}

impl Iterator for Script {
    type Item = (FileName, Action);

    fn next(&mut self) -> Option<(FileName, Action)> {
        match self.0.pop_front()? {
            (file, Step::Act(action)) => Some((file, action)),
            (file, Step::Fill(mut content)) => {
                let write = content.next_write();
                if content.written < content.bytes {
                    self.0.push_front((file, Step::Fill(content)));
                }
                Some((file, write))
            }
        }
    }
}
