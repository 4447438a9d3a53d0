//! The input state of a connection, independent of dialect.

use super::principal::Principal;
use crate::auth::tls::{Tls, TlsInfo};
use crate::auth::{ConnectionType, Protocol};
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::budget::memory_accounting::{MemoryAccounting, MemoryKind, Ticket};
use crate::bus::Bus;
use crate::event::turn::Turn;
use crate::event::{Opening, Transport};
use crate::limits::UNADMITTED_BYTES_MAX;
use crate::metrics::Counter;
use crate::monitoring::incidents::LogLimiter;
use bytes::Bytes;
use core::net::SocketAddr;
use std::collections::VecDeque;
use std::rc::Rc;

/// Bytes that every unauthenticated client may buffer, regardless of the shared limit.
const UNCOUNTED_BYTES: usize = 4096;

/// Limit on one client's input during verification.
const WAITING_BYTES_MAX: usize = 1 << 20;
const _: () = assert!(WAITING_BYTES_MAX < UNADMITTED_BYTES_MAX, "one client must not fill the limit");

/// TLS keys and state per connection.
const TLS_BYTES: usize = 3700;

/// The authentication state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Connected; only HELLO, or a CONNECT with credentials, is acceptable.
    AwaitingHello,
    /// Credentials are being verified, and further input is buffered.
    Verifying,
    Ready,
}

/// The decision on an operation of a client that is off the fast path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Screened {
    Pass,
    /// Retry later. The client's turn ends.
    Wait,
    /// Skip this many bytes.
    Skip(usize),
}

#[derive(Debug)]
pub struct Sender {
    pub id: ConnectionId,
    /// The connection id shown to clients and in monitoring.
    pub number: u64,
    pub protocol: Protocol,
    /// Changed only by [`Sender::admit`], or while no partial input is buffered.
    pub stage: Stage,
    /// The client is authenticated and has no rate limits, so its operations are not screened.
    pub is_fast_path: bool,
    /// The messages to publish singly before the next search for a mixed run.
    pub singles_left: u16,
    pub principal: Principal,
    /// Limits log lines about this connection.
    pub lines: LogLimiter,
    pub account: AccountId,
    /// A route acts in all accounts.
    pub is_route: bool,
    pub peer: Option<SocketAddr>,
    pub transport: Transport,
    pub uses_shm: bool,
    /// The listener's TLS mode, and the handshake result.
    pub tls: Tls,
    pub secured: Option<Rc<TlsInfo>>,
    pub opened_at: Nanos,
    /// The start of the login timeout.
    pub admitting_since: Nanos,
    pub received_at: Nanos,
    pub pings_outstanding: u8,
    pub pinged_at: Nanos,
    /// Input was discarded, so later input cannot be parsed.
    pub has_lost_input: bool,
    pub messages_in: u64,
    pub bytes_in: u64,
    /// The beginning of a frame or operation whose rest has not arrived.
    partial: Vec<u8>,
    /// The time after which the first byte of `partial` has arrived.
    begun_after: Nanos,
    /// When reassembly of the current large message started.
    reassembly_start: Option<Nanos>,
    /// The position in the queue for reassembly memory.
    ticket: Option<Ticket>,
    /// Allocated when input is first deferred.
    deferred: Option<Box<Deferred>>,
}

/// A client's deferred input and budget debt.
#[derive(Debug, Default)]
struct Deferred {
    pieces: VecDeque<Bytes>,
    /// Steps spent beyond the budget.
    debt: i64,
    /// The client is paused and in no queue.
    parked: bool,
}

impl Sender {
    pub fn new(id: ConnectionId, number: u64, stage: Stage, opening: &Opening, now: Nanos) -> Sender {
        Sender {
            id,
            stage,
            number,
            protocol: opening.dialect.into(),
            is_fast_path: false,
            singles_left: 0,
            principal: Principal::default(),
            lines: LogLimiter::default(),
            account: AccountId::GLOBAL,
            is_route: false,
            peer: opening.peer,
            transport: opening.transport,
            tls: opening.tls,
            secured: None,
            opened_at: now,
            admitting_since: now,
            received_at: now,
            pings_outstanding: 0,
            pinged_at: now,
            has_lost_input: false,
            uses_shm: false,
            messages_in: 0,
            bytes_in: 0,
            partial: Vec::new(),
            begun_after: Nanos(0),
            reassembly_start: None,
            ticket: None,
            deferred: None,
        }
    }

    pub fn connection_type(&self) -> ConnectionType {
        ConnectionType { transport: self.transport, is_mqtt: self.protocol == Protocol::Mqtt }
    }

    pub fn is_in(&self, account: AccountId) -> bool {
        self.account == account || self.is_route
    }

    /// Whether a required TLS handshake is outstanding.
    pub fn awaits_tls(&self) -> bool {
        matches!(self.tls, Tls::Required(_)) && self.secured.is_none()
    }

    /// Approximate memory of the TLS state and the identity.
    pub fn own_bytes(&self) -> usize {
        self.principal.bytes + self.secured.as_ref().map_or(0, |secured| TLS_BYTES + secured.own_bytes())
    }

    #[inline]
    pub fn partial(&self) -> &[u8] {
        &self.partial
    }

    /// Any received byte proves the client alive.
    #[inline]
    pub fn record_input(&mut self, now: Nanos) {
        debug_assert!(self.received_at <= now, "time went backwards");
        self.received_at = now;
        self.pings_outstanding = 0;
    }

    /// Buffers partial input. Returns false at the limit for unauthenticated clients.
    #[must_use = "who has no room is closed"]
    pub fn keep(&mut self, rest: &[u8], bus: &mut Bus) -> bool {
        debug_assert!(!rest.is_empty(), "empty input");
        let mut partial = self.take_partial(bus);
        if partial.is_empty() {
            self.begun_after = bus.sinks.delivery.seen_empty_at(self.id);
        }
        if partial.capacity() == 0 {
            partial = bus.sinks.delivery.pool.take_partial();
        }
        partial.extend_from_slice(rest);
        self.put_back(partial, bus)
    }

    /// Buffers input during verification. Returns false at a limit.
    #[must_use = "who has no room is closed"]
    pub fn keep_waiting(&mut self, input: &[u8], bus: &mut Bus) -> bool {
        debug_assert_eq!(self.stage, Stage::Verifying, "verification is pending");
        self.partial.len() + input.len() <= WAITING_BYTES_MAX && self.keep(input, bus)
    }

    /// Skips or postpones an operation that was reassembled from all but the last `left` bytes of `input`.
    /// Returns the input to process next. For a postponed operation that includes its last byte, which
    /// completes it again.
    #[cold]
    pub fn set_aside<'i>(
        &mut self,
        mut whole: Vec<u8>,
        screened: Screened,
        (input, left): (&'i [u8], usize),
        bus: &mut Bus,
    ) -> Option<&'i [u8]> {
        debug_assert!(screened != Screened::Pass && left < input.len(), "this input completed it");
        let is_open = bus.sinks.delivery.is_open(self.id);
        if screened != Screened::Wait || !is_open {
            self.finish_reassembly();
            return is_open.then(|| &input[input.len() - left..]);
        }
        whole.pop();
        assert!(self.put_back(whole, bus), "the client is authenticated");
        Some(&input[input.len() - left - 1..])
    }

    /// Starts buffering an operation of `bytes_needed` bytes. Returns false at a limit.
    #[must_use = "who has no room is closed"]
    pub fn begin(&mut self, rest: &[u8], bytes_needed: usize, bus: &mut Bus) -> bool {
        debug_assert!(self.partial.is_empty(), "unexpected partial input");
        if bytes_needed < bus.limits().gathered_bytes_min || self.stage != Stage::Ready {
            return self.keep(rest, bus);
        }
        self.begun_after = bus.sinks.delivery.seen_empty_at(self.id);
        let mut partial = Vec::with_capacity(bytes_needed);
        partial.extend_from_slice(rest);
        self.put_back(partial, bus)
    }

    /// The value of [`Delivery::begun`](crate::delivery::Delivery::begun) for the next input.
    #[inline]
    pub fn begun(&self) -> Option<(ConnectionId, Nanos)> {
        (!self.partial.is_empty()).then_some((self.id, self.begun_after))
    }

    /// Whether a message of this size may be reassembled now. If not, the client resumes when memory is free.
    pub fn has_room_for(&mut self, bytes_needed: usize, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let limits = bus.limits();
        let most = limits.gathered_bytes_max;
        if bytes_needed < limits.gathered_bytes_min || self.stage != Stage::Ready || bus.ignores_backpressure
        {
            return true;
        }
        let has_room = bus.sinks.memory.may_reassemble(&mut self.ticket, self.id, bytes_needed, most);
        if has_room {
            self.reassembly_start = Some(turn.now);
        } else {
            turn.stop_for_memory();
        }
        has_room
    }

    pub fn reassembly_start(&self) -> Option<Nanos> {
        self.reassembly_start
    }

    pub fn finish_reassembly(&mut self) {
        debug_assert!(self.partial.is_empty(), "unexpected partial input");
        self.reassembly_start = None;
    }

    /// Whether the client has deferred input or debt.
    #[inline]
    pub fn is_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    /// Appends to the deferred input.
    pub fn defer(&mut self, piece: Bytes, memory: &mut MemoryAccounting) {
        debug_assert!(!piece.is_empty(), "empty input");
        memory.add(MemoryKind::Deferred, piece.len());
        self.deferred.get_or_insert_default().pieces.push_back(piece);
    }

    /// Prepends to the deferred input.
    pub fn defer_again(&mut self, piece: Bytes, memory: &mut MemoryAccounting) {
        memory.add(MemoryKind::Deferred, piece.len());
        self.deferred.get_or_insert_default().pieces.push_front(piece);
    }

    /// Takes the next chunk of deferred input.
    pub fn deferred(&mut self, memory: &mut MemoryAccounting) -> Option<Bytes> {
        let piece = self.deferred.as_mut()?.pieces.pop_front()?;
        memory.subtract(MemoryKind::Deferred, piece.len());
        Some(piece)
    }

    /// Holds deferred input until the client is resumed, giving up its queue position.
    pub fn park(&mut self, memory: &mut MemoryAccounting) {
        memory.cancel_ticket(&mut self.ticket);
        if let Some(deferred) = &mut self.deferred {
            deferred.parked = true;
        }
    }

    pub fn is_parked(&self) -> bool {
        self.deferred.as_ref().is_some_and(|deferred| deferred.parked)
    }

    /// Returns whether the client was parked.
    pub fn unpark(&mut self) -> bool {
        self.deferred.as_mut().is_some_and(|deferred| std::mem::take(&mut deferred.parked))
    }

    /// Whether the client waits for memory rather than for a turn.
    pub fn waits_for_memory(&self) -> bool {
        self.ticket.is_some()
    }

    /// Stops waiting for anything but a turn.
    pub fn cancel_waits(&mut self, memory: &mut MemoryAccounting) {
        memory.cancel_ticket(&mut self.ticket);
        self.unpark();
    }

    pub fn deferred_bytes(&self) -> usize {
        let pieces = self.deferred.iter().flat_map(|deferred| &deferred.pieces);
        pieces.map(Bytes::len).sum()
    }

    pub fn add_debt(&mut self, steps: i64) {
        if steps > 0 {
            let deferred = self.deferred.get_or_insert_default();
            deferred.debt += steps;
        } else if self.deferred.as_ref().is_some_and(|deferred| deferred.pieces.is_empty()) {
            self.deferred = None;
        }
    }

    /// Reduces the debt and returns the remainder.
    pub fn pay(&mut self, steps: i64) -> i64 {
        let Some(deferred) = &mut self.deferred else { return 0 };
        deferred.debt = (deferred.debt - steps).max(0);
        deferred.debt
    }

    pub fn discard_deferred(&mut self, memory: &mut MemoryAccounting) {
        memory.cancel_ticket(&mut self.ticket);
        memory.subtract(MemoryKind::Deferred, self.deferred_bytes());
        self.deferred = None;
    }

    /// Memory of partial input.
    pub fn partial_bytes(&self) -> usize {
        self.partial.capacity()
    }

    /// Memory of partial and deferred input.
    pub fn held_bytes(&self) -> usize {
        self.partial.capacity() + self.deferred_bytes()
    }

    /// The accounting category of the partial input.
    pub fn kind(&self) -> MemoryKind {
        if self.reassembly_start.is_some() { MemoryKind::Reassembly } else { MemoryKind::Partial }
    }

    /// Takes the partial input out of the sender and its accounting.
    pub fn take_partial(&mut self, bus: &mut Bus) -> Vec<u8> {
        if self.partial.capacity() == 0 {
            return Vec::new();
        }
        bus.sinks.memory.subtract(self.kind(), self.partial.capacity());
        let partial = std::mem::take(&mut self.partial);
        self.uncount(partial.len(), bus);
        partial
    }

    /// Stores partial input again without copying, since a frame may arrive byte by byte. Returns false at
    /// the limit for unauthenticated clients.
    #[must_use = "who has no room is closed"]
    pub fn put_back(&mut self, partial: Vec<u8>, bus: &mut Bus) -> bool {
        debug_assert!(self.partial.is_empty(), "unexpected partial input");
        if self.stage != Stage::Ready {
            let bytes = bus.unadmitted_bytes + counted(partial.len());
            if bytes > UNADMITTED_BYTES_MAX {
                return false;
            }
            bus.unadmitted_bytes = bytes;
        }
        self.partial = partial;
        bus.sinks.memory.add(self.kind(), self.partial.capacity());
        true
    }

    /// Marks the client as authenticated.
    pub fn admit(&mut self, bus: &mut Bus) {
        self.uncount(self.partial.len(), bus);
        self.stage = Stage::Ready;
    }

    /// Bytes that count toward the limit for unauthenticated clients.
    pub fn unadmitted_bytes(&self) -> usize {
        if self.stage == Stage::Ready { 0 } else { counted(self.partial.len()) }
    }

    fn uncount(&self, bytes: usize, bus: &mut Bus) {
        if self.stage != Stage::Ready {
            let bytes = counted(bytes);
            debug_assert!(bus.unadmitted_bytes >= bytes, "accounting underflow");
            bus.unadmitted_bytes -= bytes;
        }
    }

    /// Counts published messages, whether or not they are delivered.
    #[inline]
    pub fn count(&mut self, messages: u64, payload_bytes: usize, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::MessagesIn, messages);
        turn.counters.add(Counter::MessageBytesIn, payload_bytes as u64);
        self.messages_in += messages;
        self.bytes_in += payload_bytes as u64;
    }
}

/// Exempts enough bytes for a HELLO or CONNECT, so that other clients cannot block a login.
fn counted(bytes: usize) -> usize {
    bytes.saturating_sub(UNCOUNTED_BYTES)
}
