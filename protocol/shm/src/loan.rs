//! Slots of the client's region, in which an application builds large payloads in place.
#![allow(unsafe_code)]

use super::channel::Channel;
use super::region::Region;
use super::wakeup::load;
use crate::layout::{LOANS_READ, Layout};
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Lends the slots of one connection to any thread.
#[derive(Clone, Debug)]
pub struct Lender(Arc<Pool>);

#[derive(Debug)]
struct Pool {
    own: Arc<Region>,
    peer: Arc<Region>,
    layout: Layout,
    slots: Mutex<Slots>,
}

/// A slot is free, sent, or owned by one [`Loan`].
#[derive(Debug)]
struct Slots {
    free: Vec<u32>,
    /// Oldest first.
    sent: VecDeque<u32>,
    returned: u64,
}

impl Pool {
    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lender {
    pub(crate) fn new(channel: &Channel, layout: Layout) -> Lender {
        let slots =
            Mutex::new(Slots { free: (0..layout.slots).collect(), sent: VecDeque::new(), returned: 0 });
        Lender(Arc::new(Pool {
            own: Arc::clone(&channel.own),
            peer: Arc::clone(&channel.peer),
            layout,
            slots,
        }))
    }

    /// Returns `None` if `bytes` exceeds a slot or no slot is free. The loan holds zeros or bytes of an
    /// earlier loan, so overwrite all of it.
    pub fn loan(&self, bytes: usize) -> Option<Loan> {
        if bytes > self.0.layout.slot_bytes as usize {
            return None;
        }
        let mut slots = self.0.slots();
        let read = load(self.0.peer.word(LOANS_READ));
        while slots.returned < read
            && let Some(slot) = slots.sent.pop_front()
        {
            slots.returned += 1;
            slots.free.push(slot);
        }
        let slot = slots.free.pop()?;
        Some(Loan { pool: Arc::clone(&self.0), slot, bytes, is_sent: false })
    }

    pub(crate) fn send(&self, mut loan: Loan, channel: &mut Channel) -> Result<(), Loan> {
        if !Arc::ptr_eq(&self.0, &loan.pool) {
            return Err(loan);
        }
        if loan.bytes > 0 {
            channel.write_loan(loan.slot, loan.bytes);
            loan.is_sent = true;
        }
        Ok(())
    }
}

/// Writable bytes in shared memory, for [`crate::Stream::write_loan`]. A loan outlives its connection, and
/// dropping it frees the slot.
#[derive(Debug)]
pub struct Loan {
    pool: Arc<Pool>,
    slot: u32,
    bytes: usize,
    is_sent: bool,
}

impl Loan {
    /// Shortens the loan to at most `bytes`.
    pub fn truncate(&mut self, bytes: usize) {
        self.bytes = self.bytes.min(bytes);
    }

    fn start(&self) -> *mut u8 {
        self.pool.own.pointer(self.pool.layout.slot_offset(self.slot), self.bytes)
    }
}

impl Deref for Loan {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the pool keeps the slot mapped, this loan alone owns it, and the server maps it read-only.
        unsafe { std::slice::from_raw_parts(self.start(), self.bytes) }
    }
}

impl DerefMut for Loan {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and the borrow is exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.start(), self.bytes) }
    }
}

impl AsRef<[u8]> for Loan {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let mut slots = self.pool.slots();
        if self.is_sent { slots.sent.push_back(self.slot) } else { slots.free.push(self.slot) }
    }
}
