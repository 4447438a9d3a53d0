//! Blocking file I/O for recovery and tools: a private ring with one operation at a time.

use super::directory::Directory;
use super::disk::{Disk, WriteMode};
use ringbolt_ring::{Backend, BufferRingConfig, Completion, FileOutcome, Ring, RingConfig, Wait};
use ringbolt_streams::{Action, Done, Failure, FileName, Files, Operation, Tag};
use std::io;

pub(super) struct Blocking {
    ring: Ring,
    disk: Disk,
}

impl Blocking {
    pub fn new(directory: &Directory) -> io::Result<Blocking> {
        let mut ring = small_ring()?;
        let disk = Disk::new(&mut ring, directory.clone(), WriteMode::DEFAULT)?;
        Ok(Blocking { ring, disk })
    }

    fn finish(&mut self, operation: Operation) -> io::Result<Done> {
        self.disk.begin(&mut self.ring, operation)?;
        loop {
            let (ticket, outcome) = await_call(&mut self.ring)?;
            if let Some(done) = self.disk.advance(&mut self.ring, ticket, outcome)? {
                return Ok(done);
            }
        }
    }
}

impl Files for Blocking {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, Failure> {
        self.disk.directory.list().map_err(broken)
    }

    fn run(&mut self, file: FileName, action: Action) -> Result<Vec<u8>, Failure> {
        // The caller waits for every operation, so each is treated as a flush.
        self.finish(Operation { tag: Tag::Flush(file.volume), file, action }).map_err(broken)?.result
    }
}

fn broken(error: io::Error) -> Failure {
    Failure::Broken(error.to_string())
}

/// A ring for the start or a tool. It uses epoll if the user's other processes have taken the locked memory.
pub(super) fn small_ring() -> io::Result<Ring> {
    let buffers = BufferRingConfig { buffer_bytes: 4096, buffers: 2, favoured: None, huge_pages: false };
    let config = RingConfig { entries: 8, completion_entries: 64, slots: 1, buffers };
    match Ring::new(config) {
        Err(error) if error.kind() == io::ErrorKind::OutOfMemory => {
            Ring::with_backend(config, Backend::Epoll)
        }
        ring => ring,
    }
}

pub(super) fn await_call(ring: &mut Ring) -> io::Result<(u32, FileOutcome)> {
    loop {
        ring.turn(Wait::Block(None))?;
        if let Some(Completion::File { ticket, outcome }) = ring.next() {
            return Ok((ticket, outcome));
        }
    }
}
