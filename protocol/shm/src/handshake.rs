//! The preamble that negotiates the transport, and each side's set-up of the regions.
//!
//! The server creates both files and the client allocates their pages. The kernel therefore charges them to
//! the client's cgroup, even if the client keeps them after it has disconnected.

use crate::channel::{Channel, Violation};
use crate::layout::Layout;
use crate::region::Region;
use rustix::fs::{self, FallocateFlags, MemfdFlags, SealFlags};
use rustix::io::{Errno, retry_on_intr};
use std::io;
use std::os::fd::{AsFd, OwnedFd};

pub const PREAMBLE_BYTES: usize = 20;
/// No native frame starts like this.
const MAGIC: [u8; 4] = *b"\xCESHM";

/// A client's request or a server's answer. `ring_bytes` is 0 in a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Preamble {
    pub version: u32,
    pub layout: Layout,
}

impl Preamble {
    pub const VERSION: u32 = 1;

    pub fn new(layout: Layout) -> Preamble {
        Preamble { version: Preamble::VERSION, layout }
    }

    pub fn encode(self) -> Vec<u8> {
        let Layout { ring_bytes, slots, slot_bytes } = self.layout;
        [&MAGIC, [self.version, ring_bytes, slots, slot_bytes].map(u32::to_le_bytes).as_flattened()].concat()
    }

    /// Returns `None` unless `bytes` is exactly one preamble.
    pub fn decode(bytes: &[u8]) -> Option<Preamble> {
        let (&[MAGIC, version, ring_bytes, slots, slot_bytes], []) = bytes.as_chunks() else { return None };
        let [version, ring_bytes, slots, slot_bytes] =
            [version, ring_bytes, slots, slot_bytes].map(u32::from_le_bytes);
        Some(Preamble { version, layout: Layout { ring_bytes, slots, slot_bytes } })
    }
}

/// Regions that a server has created and its client has not confirmed yet.
#[derive(Debug)]
pub struct Offer {
    layout: Layout,
    /// The client's, then the server's.
    files: [OwnedFd; 2],
    own: Region,
}

impl Offer {
    pub fn new(layout: Layout) -> io::Result<Offer> {
        if !layout.is_valid() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{layout:?} is out of range")));
        }
        let files = [create(layout.client_bytes())?, create(layout.server_bytes())?];
        Ok(Offer { layout, own: map_and_seal(&files[1], layout.server_bytes())?, files })
    }

    /// The descriptors to send with the answer.
    pub fn descriptors(&self) -> io::Result<[OwnedFd; 2]> {
        Ok([self.files[0].try_clone()?, self.files[1].try_clone()?])
    }

    /// Call when the client has confirmed. Checks that every page exists and that the client
    /// can no longer punch holes, so that no access can fail or wait for the client.
    pub fn confirm(self) -> io::Result<Channel> {
        for file in &self.files {
            let (seals, status) = (fs::fcntl_get_seals(file)?, fs::fstat(file)?);
            if !seals.contains(SealFlags::FUTURE_WRITE)
                || status.st_blocks as u64 * 512 < status.st_size as u64
            {
                return Err(Violation("a region is not sealed and allocated").into());
            }
        }
        let peer = Region::map(self.files[0].as_fd(), self.layout.client_bytes(), false)?;
        Ok(Channel::new(self.own, peer, self.layout))
    }
}

/// The client's part. Returns its own region and the server's.
pub(crate) fn map_offered([own, peer]: &[OwnedFd; 2], layout: Layout) -> io::Result<[Region; 2]> {
    for (file, bytes) in [(own, layout.client_bytes()), (peer, layout.server_bytes())] {
        retry_on_intr(|| fs::fallocate(file, FallocateFlags::empty(), 0, bytes as u64))?;
    }
    Ok([map_and_seal(own, layout.client_bytes())?, Region::map(peer.as_fd(), layout.server_bytes(), false)?])
}

fn create(bytes: usize) -> io::Result<OwnedFd> {
    let create =
        |flags| fs::memfd_create("ringbolt-shm", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING | flags);
    let file = match create(MemfdFlags::NOEXEC_SEAL) {
        // The flag needs Linux 6.3.
        Err(Errno::INVAL) => create(MemfdFlags::empty()),
        created => created,
    }?;
    fs::ftruncate(&file, bytes as u64)?;
    fs::fcntl_add_seals(&file, SealFlags::SHRINK | SealFlags::GROW)?;
    Ok(file)
}

/// Makes the file's last writable mapping.
fn map_and_seal(file: &OwnedFd, bytes: usize) -> io::Result<Region> {
    let region = Region::map(file.as_fd(), bytes, true)?;
    fs::fcntl_add_seals(file, SealFlags::FUTURE_WRITE | SealFlags::SEAL)?;
    Ok(region)
}
