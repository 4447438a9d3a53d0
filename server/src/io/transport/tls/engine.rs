//! Server-side TLS for one connection, without I/O. Records are decrypted in place. Only a partial record is
//! buffered, and its buffer is at most twice as large as the input received, whatever length it claims.

use rustls::pki_types::CertificateDer;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus, WriteTraffic,
};
use rustls::{Error, ProtocolVersion, ServerConfig};
use std::fmt;
use std::sync::Arc;

/// Type, version and length of a record.
const HEAD_BYTES: usize = 5;
/// A longer record is rejected by its header.
const RECORD_BYTES_MAX: usize = HEAD_BYTES + (16 << 10) + 2048;
/// The maximum plaintext of a record.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// Limits on a fragmented handshake message, with and without client certificates.
const CHAIN_BYTES_MAX: usize = (64 << 10) + RECORD_BYTES_MAX;
const MESSAGE_BYTES_MAX: usize = (16 << 10) + RECORD_BYTES_MAX;
/// rustls may rescan the buffer for each record. The total is limited to this many full buffers.
const REREADS_MAX: usize = 4;
/// A record costs as much as copying this many bytes, so shorter parts are combined.
const OWN_RECORD_BYTES_MIN: usize = 4 << 10;
/// Records decrypted per call. Each takes up to a microsecond, however small it is.
const RECORDS_AT_ONCE: usize = 128;
/// The overhead per record, and space for pending messages before the first.
const RECORD_EXTRA_BYTES: usize = 29;
const FIRST_EXTRA_BYTES: usize = 64;
/// See [`next_record_bytes`].
const SHORT_RECORD_BYTES: usize = 64;
const PAGE_BYTES: usize = 4096;

pub struct Engine {
    connection: UnbufferedServerConnection,
    /// Complete records that are not processed yet, and then the fragments of a handshake message, which
    /// rustls modifies in place.
    buffered: Vec<u8>,
    /// `buffered` contains unprocessed records.
    has_pending: bool,
    /// An incomplete record.
    partial: Vec<u8>,
    /// Input beyond the limit of records per call, and the offset processed so far.
    deferred: (Vec<u8>, usize),
    buffered_bytes_max: usize,
    /// The bytes left for rescanning since `buffered` was last empty.
    reread_bytes: usize,
    /// No more data can be encrypted.
    exhausted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    Handshaking,
    Open,
    /// The peer has sent close_notify.
    Ended,
}

impl fmt::Debug for Engine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Engine").field("kept", &self.buffered.len()).finish_non_exhaustive()
    }
}

impl Engine {
    pub fn new(config: &Arc<ServerConfig>, requests_certificate: bool) -> Result<Engine, Error> {
        let connection = UnbufferedServerConnection::new(Arc::clone(config))?;
        let buffered_bytes_max = if requests_certificate { CHAIN_BYTES_MAX } else { MESSAGE_BYTES_MAX };
        let (buffered, partial, deferred) = Default::default();
        Ok(Engine {
            connection,
            buffered,
            has_pending: false,
            partial,
            deferred,
            buffered_bytes_max,
            reread_bytes: 0,
            exhausted: false,
        })
    }

    /// Buffers input for a later [`Engine::feed`]. Returns whether a complete record is waiting.
    pub fn keep(&mut self, mut received: &[u8]) -> Result<bool, Error> {
        while !received.is_empty() {
            let (end, tail) = received.split_at(missing_bytes(&self.partial).min(received.len()));
            received = tail;
            self.gather(end)?;
        }
        Ok(self.has_pending)
    }

    /// Appends to the partial record. Returns whether it is now complete.
    fn gather(&mut self, bytes: &[u8]) -> Result<bool, Error> {
        debug_assert!(!bytes.is_empty(), "an incomplete record needs more bytes");
        self.partial.extend_from_slice(bytes);
        if self.buffered.len() + self.partial.len() > self.buffered_bytes_max {
            return Err(Error::General("a handshake message is too long".to_owned()));
        }
        if missing_bytes(&self.partial) > 0 {
            return Ok(false);
        }
        let record = std::mem::take(&mut self.partial);
        if self.buffered.is_empty() {
            self.buffered = record;
        } else {
            self.buffered.extend_from_slice(&record);
        }
        self.has_pending = true;
        Ok(true)
    }

    /// Decrypts buffered and new input into `plain`. Replies go to `answer`, including the final alert after
    /// an error. After the handshake, some input may be [deferred](Engine::is_behind).
    pub fn feed(
        &mut self,
        received: &mut [u8],
        plain: &mut Vec<u8>,
        answer: &mut Vec<u8>,
    ) -> Result<Progress, Error> {
        let mut progress = self.progress();
        let records_max = if progress == Progress::Open { RECORDS_AT_ONCE } else { usize::MAX };
        if self.has_pending {
            progress = self.decrypt_buffered(plain, answer)?;
        }
        let (mut earlier, done) = std::mem::take(&mut self.deferred);
        let (is_new, received_bytes) = (earlier.is_empty(), received.len());
        let mut rest = if is_new {
            received
        } else {
            earlier.extend_from_slice(received);
            &mut earlier[done..]
        };
        while !rest.is_empty() && self.has_partial() {
            let (end, tail) = rest.split_at_mut(missing_bytes(&self.partial).min(rest.len()));
            rest = tail;
            if self.gather(end)? {
                progress = self.decrypt_buffered(plain, answer)?;
            }
        }
        // Find the record boundaries first, because rustls overwrites what it processes.
        let (whole_bytes, are_all) = whole_records(rest, records_max);
        let (records, tail) = rest.split_at_mut(whole_bytes);
        if !records.is_empty() {
            let consumed;
            (consumed, progress) = decrypt(&mut self.connection, records, plain, answer)?;
            self.buffered.extend_from_slice(&records[consumed..]);
        }
        let left = tail.len();
        if are_all {
            // Growing would copy the start of the record again. A peer must earn the space by sending.
            let claimed = record_bytes(tail).filter(|&bytes| bytes <= 2 * received_bytes);
            self.partial.reserve_exact(claimed.unwrap_or(0));
            self.partial.extend_from_slice(tail);
        } else {
            let deferred = if is_new { tail.to_vec() } else { earlier };
            let done = deferred.len() - left;
            self.deferred = (deferred, done);
        }
        Ok(progress)
    }

    /// Whether complete records remain for a call without new input.
    pub fn is_behind(&self) -> bool {
        !self.deferred.0.is_empty()
    }

    /// Whether a record or handshake message is incomplete.
    fn has_partial(&self) -> bool {
        !self.buffered.is_empty() || !self.partial.is_empty()
    }

    /// The memory used by the input buffers.
    pub fn held_bytes(&self) -> usize {
        self.buffered.capacity() + self.partial.capacity() + self.deferred.0.capacity()
    }

    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether the expensive key exchange is still to come.
    pub fn needs_key_exchange(&self) -> bool {
        self.connection.negotiated_key_exchange_group().is_none()
    }

    /// Encrypts `parts` in order.
    pub fn encrypt(&mut self, parts: &[&[u8]], out: &mut Vec<u8>) {
        if let [only] = parts {
            return self.write(only, out);
        }
        let mut gathered = Vec::new();
        for part in parts {
            if part.len() < OWN_RECORD_BYTES_MIN {
                gathered.extend_from_slice(part);
            }
            if !gathered.is_empty()
                && (part.len() >= OWN_RECORD_BYTES_MIN || gathered.len() >= PAYLOAD_BYTES_MAX)
            {
                self.write(&gathered, out);
                gathered.clear();
            }
            if part.len() >= OWN_RECORD_BYTES_MIN {
                self.write(part, out);
            }
        }
        self.write(&gathered, out);
    }

    /// Writes close_notify.
    pub fn close(&mut self, out: &mut Vec<u8>) {
        self.when_writable(out, |traffic, out| {
            let at = out.len();
            out.resize(at + FIRST_EXTRA_BYTES + RECORD_EXTRA_BYTES, 0);
            let written = traffic.queue_close_notify(&mut out[at..]).unwrap_or(0);
            out.truncate(at + written);
            true
        });
    }

    /// Whether the keys have reached their usage limit and cannot be updated.
    pub fn is_exhausted(&self) -> bool {
        self.exhausted
    }

    /// As nats-server writes it: `1.3`.
    pub fn version(&self) -> &'static str {
        match self.connection.protocol_version() {
            Some(ProtocolVersion::TLSv1_2) => "1.2",
            _ => "1.3",
        }
    }

    /// The IANA name.
    pub fn cipher_suite(&self) -> String {
        let suite = self.connection.negotiated_cipher_suite();
        let name = suite.and_then(|suite| suite.suite().as_str()).unwrap_or_default();
        name.replacen("TLS13_", "TLS_", 1)
    }

    /// The peer's chain, leaf first.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    fn progress(&self) -> Progress {
        if self.connection.is_handshaking() { Progress::Handshaking } else { Progress::Open }
    }

    fn decrypt_buffered(&mut self, plain: &mut Vec<u8>, answer: &mut Vec<u8>) -> Result<Progress, Error> {
        self.has_pending = false;
        let (consumed, progress) = decrypt(&mut self.connection, &mut self.buffered, plain, answer)?;
        if consumed == self.buffered.len() {
            // Free the buffer, since most connections are idle.
            (self.buffered, self.reread_bytes) = (Vec::new(), 0);
        } else {
            self.buffered.drain(..consumed);
            self.reread_bytes += self.buffered.len();
        }
        if self.reread_bytes > REREADS_MAX * self.buffered_bytes_max {
            return Err(Error::General("too many TLS records without a complete message".to_owned()));
        }
        Ok(progress)
    }

    fn write(&mut self, mut bytes: &[u8], out: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        let records = bytes.len().div_ceil(PAYLOAD_BYTES_MAX) + 2;
        out.reserve(bytes.len() + records * RECORD_EXTRA_BYTES + FIRST_EXTRA_BYTES);
        // rustls writes only to initialized memory. Zeroing one record at a time leaves that in the cache.
        while !bytes.is_empty() && !self.exhausted {
            let length = next_record_bytes(bytes.len(), bytes.as_ptr().addr(), out.as_ptr_range().end.addr());
            let (payload, rest) = bytes.split_at(length);
            self.exhausted = !self.when_writable(out, |traffic, out| encrypt_record(traffic, payload, out));
            bytes = rest;
        }
    }

    /// Writes pending TLS messages, then calls `write`. Returns whether that succeeded.
    fn when_writable(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut WriteTraffic<'_, Data>, &mut Vec<u8>) -> bool,
    ) -> bool {
        loop {
            // The buffer holds only an incomplete message, so this consumes no input.
            match self.connection.process_tls_records(&mut self.buffered).state {
                Ok(ConnectionState::EncodeTlsData(data)) => encode(data, out),
                Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
                Ok(ConnectionState::PeerClosed) => {}
                Ok(ConnectionState::WriteTraffic(mut traffic)) => return write(&mut traffic, out),
                _ => return false,
            }
        }
    }
}

type Data = rustls::server::ServerConnectionData;

/// How much of `left` bytes at the address `source` goes into a record at the address `target`.
///
/// rustls copies the plaintext into a new buffer, behind the record's head, and later that buffer to the
/// target. Large buffers usually start at a page boundary. On AMD Zen 3 and 4, glibc's `memcpy` is 20 times
/// slower if its destination lies up to 31 bytes further into a page than its source (glibc bug 30994). A
/// short record moves both addresses past that range.
pub(super) fn next_record_bytes(left: usize, source: usize, target: usize) -> usize {
    let is_slow = |from: usize, to: usize| (1..32).contains(&(to.wrapping_sub(from) % PAGE_BYTES));
    if left >= OWN_RECORD_BYTES_MIN && (is_slow(source, HEAD_BYTES) || is_slow(0, target)) {
        SHORT_RECORD_BYTES
    } else {
        left.min(PAYLOAD_BYTES_MAX)
    }
}

/// Appends one record. Returns false if the keys are exhausted.
fn encrypt_record(traffic: &mut WriteTraffic<'_, Data>, payload: &[u8], out: &mut Vec<u8>) -> bool {
    let (at, mut capacity) = (out.len(), payload.len() + RECORD_EXTRA_BYTES + FIRST_EXTRA_BYTES);
    loop {
        out.resize(at + capacity, 0);
        match traffic.encrypt(payload, &mut out[at..]) {
            Ok(written) => {
                out.truncate(at + written);
                return true;
            }
            Err(EncryptError::InsufficientSize(more)) => capacity = more.required_size,
            Err(EncryptError::EncryptExhausted) => {
                out.truncate(at);
                return false;
            }
        }
    }
}

/// Processes all complete records in `received`. Returns the number of bytes consumed.
fn decrypt(
    connection: &mut UnbufferedServerConnection,
    received: &mut [u8],
    plain: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Result<(usize, Progress), Error> {
    let mut consumed = 0;
    loop {
        let UnbufferedStatus { mut discard, state } =
            connection.process_tls_records(&mut received[consumed..]);
        let progress = match state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                while let Some(record) = traffic.next_record() {
                    let record = record?;
                    plain.extend_from_slice(record.payload);
                    discard += record.discard;
                }
                None
            }
            Ok(ConnectionState::EncodeTlsData(data)) => {
                encode(data, answer);
                None
            }
            Ok(ConnectionState::TransmitTlsData(data)) => {
                data.done();
                None
            }
            Ok(ConnectionState::BlockedHandshake) => Some(Progress::Handshaking),
            Ok(ConnectionState::WriteTraffic(_)) => Some(Progress::Open),
            Ok(ConnectionState::PeerClosed | ConnectionState::Closed) => {
                return Ok((received.len(), Progress::Ended));
            }
            Ok(_) => return Err(Error::General("application data arrived before the handshake".to_owned())),
            Err(error) => {
                write_alert(connection, &mut received[consumed + discard..], answer);
                return Err(error);
            }
        };
        consumed += discard;
        if let Some(progress) = progress {
            return Ok((consumed, progress));
        }
    }
}

/// Writes the alert after an error. rustls must not be polled further: it would process the input again, and
/// a second fatal alert fails an assertion.
fn write_alert(connection: &mut UnbufferedServerConnection, rest: &mut [u8], answer: &mut Vec<u8>) {
    while connection.wants_write() {
        let Ok(ConnectionState::EncodeTlsData(data)) = connection.process_tls_records(rest).state else {
            return;
        };
        encode(data, answer);
    }
}

fn encode(mut data: EncodeTlsData<'_, Data>, out: &mut Vec<u8>) {
    let (at, mut capacity) = (out.len(), 0);
    loop {
        out.resize(at + capacity, 0);
        match data.encode(&mut out[at..]) {
            Ok(written) => return out.truncate(at + written),
            Err(EncodeError::InsufficientSize(more)) => capacity = more.required_size,
            Err(EncodeError::AlreadyEncoded) => return out.truncate(at),
        }
    }
}

/// The length of a record, or `None` if its header is incomplete.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    let &[_, _, _, high, low, ..] = bytes else { return None };
    Some(HEAD_BYTES + usize::from(u16::from_be_bytes([high, low])))
}

/// The bytes missing from a record or its header. 0 if it is complete or oversized.
fn missing_bytes(record: &[u8]) -> usize {
    match record_bytes(record) {
        None => HEAD_BYTES - record.len(),
        Some(bytes) if bytes > RECORD_BYTES_MAX => 0,
        Some(bytes) => bytes.saturating_sub(record.len()),
    }
}

/// The length of up to `max` complete leading records, and whether no others follow. An oversized record is
/// included so that rustls rejects it.
fn whole_records(bytes: &[u8], max: usize) -> (usize, bool) {
    let (mut whole, mut count) = (0, 0);
    while let Some(record) = record_bytes(&bytes[whole..]) {
        if record > RECORD_BYTES_MAX {
            return (bytes.len(), true);
        }
        if whole + record > bytes.len() {
            break;
        }
        if count == max {
            return (whole, false);
        }
        (whole, count) = (whole + record, count + 1);
    }
    (whole, true)
}
