//! The text of a task as `ringbolt task output` writes it to a pipe or a file.
//!
//! A new attempt withdraws chunks of its step, and a stream of bytes has no way to say so. So the step's text
//! is held back while the command reads what is stored already, which the server's limit on a task's output
//! bounds. Later chunks go out at once. A file is then shortened again, but a pipe keeps what it has got, and
//! the command fails at its end.

use crate::failure::{Result, Status};
use crate::output;
use ringbolt_client::tasks::Cut;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::fd::AsFd;

#[derive(Default)]
pub struct Transcript {
    step: Option<u64>,
    /// Where each valid chunk of the step begins in the whole text.
    starts: Vec<u64>,
    /// The whole text is this many bytes that have gone out, and then those that are held back.
    written: u64,
    held: Vec<u8>,
    /// Standard output if it is a regular file, and its length before the text.
    file: Option<(File, u64)>,
    /// The number of the step's chunks before its first cut. An attempt that keeps no more fills that gap.
    cut: Option<(usize, Cut)>,
    /// A cut that no attempt can make up for.
    gap: Option<Cut>,
    has_withdrawn_text: bool,
}

pub fn describe(cut: Cut) -> &'static str {
    match cut {
        Cut::Expired => "it has expired",
        Cut::Full => "the storage was full",
        _ => "it exceeded the limit",
    }
}

impl Transcript {
    pub fn new() -> Transcript {
        let file = io::stdout().as_fd().try_clone_to_owned().ok().map(File::from).and_then(|file| {
            let length = file.metadata().ok().filter(|it| it.is_file())?.len();
            Some((file, length))
        });
        Transcript { file, ..Transcript::default() }
    }

    /// Whether an attempt has started since the command began to read.
    pub fn has_step(&self) -> bool {
        self.step.is_some()
    }

    /// Begins an attempt, for which the first `kept` chunks of its step remain valid.
    pub fn start(&mut self, step: u64, kept: u64) -> Result {
        let kept = usize::try_from(kept).unwrap_or(usize::MAX);
        if self.step.replace(step) != Some(step) {
            self.gap = self.gap.or(self.cut.take().map(|(_, cut)| cut));
            self.starts.clear();
            return self.flush();
        }
        self.cut.take_if(|(chunks, _)| kept <= *chunks);
        let Some(&length) = self.starts.get(kept) else { return Ok(()) };
        self.starts.truncate(kept);
        self.held.truncate(length.saturating_sub(self.written) as usize);
        if length < self.written && self.shorten_file(length).is_none() {
            self.mark_withdrawn_text();
        }
        Ok(())
    }

    /// Says that the reader has text which is not the winning run's.
    pub fn mark_withdrawn_text(&mut self) {
        self.has_withdrawn_text = true;
    }

    pub fn push(&mut self, chunk: &[u8]) {
        self.starts.push(self.written + self.held.len() as u64);
        self.held.extend_from_slice(chunk);
    }

    pub fn cut(&mut self, cut: Cut) {
        // Expired output may have been that of any step.
        if cut == Cut::Expired {
            self.gap = Some(cut);
        }
        self.cut.get_or_insert((self.starts.len(), cut));
    }

    pub fn flush(&mut self) -> Result {
        self.written += self.held.len() as u64;
        output::write(std::mem::take(&mut self.held))
    }

    /// Fails unless the reader has the whole text, and no other.
    pub fn check(&self) -> Result {
        match self.gap.or(self.cut.map(|(_, cut)| cut)) {
            Some(cut) => Err(Status::Incomplete.because(format!("output is missing: {}", describe(cut)))),
            None if self.has_withdrawn_text => Err(Status::Incomplete.because(
                "the output has text that a later attempt has replaced: read it again from its start",
            )),
            None => Ok(()),
        }
    }

    /// Leaves a file as it is if anything else has written to it, such as standard error.
    fn shorten_file(&mut self, length: u64) -> Option<()> {
        let (file, before) = self.file.as_mut()?;
        file.metadata().ok().filter(|it| it.len() == *before + self.written)?;
        file.set_len(*before + length).and_then(|()| file.seek(SeekFrom::End(0))).ok()?;
        self.written = length;
        Some(())
    }
}
