//! TLS of one connection, as a server: bytes in, bytes out. What came is opened where it lies; only a record
//! that is cut is gathered, by what came of it and never by the length that it claims.

use rustls::pki_types::CertificateDer;
use rustls::server::UnbufferedServerConnection;
use rustls::unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, UnbufferedStatus};
use rustls::{Error, ProtocolVersion, ServerConfig};
use std::fmt;
use std::sync::Arc;

/// Type, version and length of a record.
const HEAD_BYTES: usize = 5;
/// A record that claims more is refused by its head.
const RECORD_BYTES_MAX: usize = HEAD_BYTES + (16 << 10) + 2048;
/// What a record carries at most.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// A handshake message in several records: a chain of certificates may take so much, others take less.
const CHAIN_BYTES_MAX: usize = (64 << 10) + RECORD_BYTES_MAX;
const MESSAGE_BYTES_MAX: usize = (16 << 10) + RECORD_BYTES_MAX;
/// rustls may read all that is kept again with each record: so often, were it as long as it may be.
const REREADS_MAX: usize = 4;
/// A record takes as long as copying so much: shorter parts share one.
const OWN_RECORD_BYTES_MIN: usize = 4 << 10;
/// Records that are opened at once: each takes up to a microsecond, however little it carries.
const RECORDS_AT_ONCE: usize = 128;
/// What a record takes beside its payload, and what may leave before the first.
const RECORD_EXTRA_BYTES: usize = 29;
const FIRST_EXTRA_BYTES: usize = 64;

/// See the module.
pub struct Engine {
    connection: UnbufferedServerConnection,
    /// Whole records that wait to be opened, and after that a handshake message in several: as rustls left
    /// it, which writes there.
    kept: Vec<u8>,
    /// There are records in it that were not opened.
    waits: bool,
    /// The beginning of a record.
    cut: Vec<u8>,
    /// What came behind as many records as are opened at once, and how much of that is done with.
    later: (Vec<u8>, usize),
    kept_bytes_max: usize,
    /// Left over by each opening since nothing was.
    reread_bytes: usize,
    /// It can seal nothing any more.
    exhausted: bool,
}

/// How far a connection has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    Handshaking,
    Open,
    /// The peer has ended in order.
    Ended,
}

impl fmt::Debug for Engine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Engine").field("kept", &self.kept.len()).finish_non_exhaustive()
    }
}

impl Engine {
    /// `asks`: for certificates of clients.
    pub fn new(config: &Arc<ServerConfig>, asks: bool) -> Result<Engine, Error> {
        let connection = UnbufferedServerConnection::new(Arc::clone(config))?;
        let kept_bytes_max = if asks { CHAIN_BYTES_MAX } else { MESSAGE_BYTES_MAX };
        let (kept, cut, later) = Default::default();
        Ok(Engine {
            connection,
            kept,
            waits: false,
            cut,
            later,
            kept_bytes_max,
            reread_bytes: 0,
            exhausted: false,
        })
    }

    /// Keeps what came until it is fed. Returns whether there is a whole record.
    pub fn keep(&mut self, mut received: &[u8]) -> Result<bool, Error> {
        while !received.is_empty() {
            let (end, behind) = received.split_at(lacks(&self.cut).min(received.len()));
            received = behind;
            self.gather(end)?;
        }
        Ok(self.waits)
    }

    /// Takes the next bytes of a record. Returns whether it is whole by them, and waits to be opened.
    fn gather(&mut self, bytes: &[u8]) -> Result<bool, Error> {
        debug_assert!(!bytes.is_empty(), "a record lacks something until it is whole");
        self.cut.extend_from_slice(bytes);
        if self.kept.len() + self.cut.len() > self.kept_bytes_max {
            return Err(Error::General("a handshake message is too long".to_owned()));
        }
        if lacks(&self.cut) > 0 {
            return Ok(false);
        }
        let record = std::mem::take(&mut self.cut);
        if self.kept.is_empty() {
            self.kept = record;
        } else {
            self.kept.extend_from_slice(&record);
        }
        self.waits = true;
        Ok(true)
    }

    /// Opens what was kept and what came. What the peer says goes to `plain`, what it is to be answered to
    /// `answer`; that is so also if it failed, and the last then. After the handshake it may stay
    /// [behind](Engine::is_behind).
    pub fn feed(
        &mut self,
        received: &mut [u8],
        plain: &mut Vec<u8>,
        answer: &mut Vec<u8>,
    ) -> Result<Progress, Error> {
        let mut progress = self.progress();
        let records_max = if progress == Progress::Open { RECORDS_AT_ONCE } else { usize::MAX };
        if self.waits {
            progress = self.open_kept(plain, answer)?;
        }
        let (mut earlier, done) = std::mem::take(&mut self.later);
        let is_new = earlier.is_empty();
        let mut rest = if is_new {
            received
        } else {
            earlier.extend_from_slice(received);
            &mut earlier[done..]
        };
        while !rest.is_empty() && self.is_cut() {
            let (end, behind) = rest.split_at_mut(lacks(&self.cut).min(rest.len()));
            rest = behind;
            if self.gather(end)? {
                progress = self.open_kept(plain, answer)?;
            }
        }
        // What rustls has seen is never looked at again: it writes there.
        let (whole_bytes, are_all) = whole_records(rest, records_max);
        let (records, behind) = rest.split_at_mut(whole_bytes);
        if !records.is_empty() {
            let opened;
            (opened, progress) = open(&mut self.connection, records, plain, answer)?;
            self.kept.extend_from_slice(&records[opened..]);
        }
        let left = behind.len();
        if are_all {
            self.cut.extend_from_slice(behind);
        } else {
            let later = if is_new { behind.to_vec() } else { earlier };
            let done = later.len() - left;
            self.later = (later, done);
        }
        Ok(progress)
    }

    /// Whether it has whole records yet to open, when it is fed nothing.
    pub fn is_behind(&self) -> bool {
        !self.later.0.is_empty()
    }

    /// Whether something has come in part.
    fn is_cut(&self) -> bool {
        !self.kept.is_empty() || !self.cut.is_empty()
    }

    /// What that takes.
    pub fn held_bytes(&self) -> usize {
        self.kept.capacity() + self.cut.capacity() + self.later.0.capacity()
    }

    pub fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether keys are yet to be agreed on, which takes long.
    pub fn is_to_agree(&self) -> bool {
        self.connection.negotiated_key_exchange_group().is_none()
    }

    /// Seals parts of what is said, in order.
    pub fn seal(&mut self, parts: &[&[u8]], out: &mut Vec<u8>) {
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

    /// Says that nothing more comes.
    pub fn close(&mut self, out: &mut Vec<u8>) {
        self.when_writable(out, |traffic, out| {
            let at = out.len();
            out.resize(at + FIRST_EXTRA_BYTES + RECORD_EXTRA_BYTES, 0);
            let written = traffic.queue_close_notify(&mut out[at..]).unwrap_or(0);
            out.truncate(at + written);
            true
        });
    }

    /// Whether its keys have sealed as much as they may, and it can get no others.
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

    /// By its registered name.
    pub fn cipher_suite(&self) -> String {
        let suite = self.connection.negotiated_cipher_suite();
        let name = suite.and_then(|suite| suite.suite().as_str()).unwrap_or_default();
        name.replacen("TLS13_", "TLS_", 1)
    }

    /// Those that the peer has shown, its own first.
    pub fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }

    fn progress(&self) -> Progress {
        if self.connection.is_handshaking() { Progress::Handshaking } else { Progress::Open }
    }

    fn open_kept(&mut self, plain: &mut Vec<u8>, answer: &mut Vec<u8>) -> Result<Progress, Error> {
        self.waits = false;
        let (opened, progress) = open(&mut self.connection, &mut self.kept, plain, answer)?;
        if opened == self.kept.len() {
            // Most connections are idle, and keep no memory for it.
            (self.kept, self.reread_bytes) = (Vec::new(), 0);
        } else {
            self.kept.drain(..opened);
            self.reread_bytes += self.kept.len();
        }
        if self.reread_bytes > REREADS_MAX * self.kept_bytes_max {
            return Err(Error::General("too many TLS records without a complete message".to_owned()));
        }
        Ok(progress)
    }

    fn write(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        if bytes.is_empty() {
            return;
        }
        let records = bytes.len().div_ceil(PAYLOAD_BYTES_MAX);
        let mut room = bytes.len() + records * RECORD_EXTRA_BYTES + FIRST_EXTRA_BYTES;
        let written = self.when_writable(out, |traffic, out| {
            let at = out.len();
            loop {
                out.resize(at + room, 0);
                match traffic.encrypt(bytes, &mut out[at..]) {
                    Ok(written) => {
                        out.truncate(at + written);
                        return true;
                    }
                    Err(EncryptError::InsufficientSize(more)) => room = more.required_size,
                    Err(EncryptError::EncryptExhausted) => {
                        out.truncate(at);
                        return false;
                    }
                }
            }
        });
        self.exhausted |= !written;
    }

    /// Writes what waits to be sent, and then more. Returns whether that could be.
    fn when_writable(
        &mut self,
        out: &mut Vec<u8>,
        write: impl FnOnce(&mut rustls::unbuffered::WriteTraffic<'_, Data>, &mut Vec<u8>) -> bool,
    ) -> bool {
        loop {
            // What is kept has come in part: nothing of it is opened here.
            match self.connection.process_tls_records(&mut self.kept).state {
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

/// Opens all whole records of `received`. Returns how many bytes are done with.
fn open(
    connection: &mut UnbufferedServerConnection,
    received: &mut [u8],
    plain: &mut Vec<u8>,
    answer: &mut Vec<u8>,
) -> Result<(usize, Progress), Error> {
    let mut opened = 0;
    loop {
        let UnbufferedStatus { mut discard, state } = connection.process_tls_records(&mut received[opened..]);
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
                say_why(connection, &mut received[opened + discard..], answer);
                return Err(error);
            }
        };
        opened += discard;
        if let Some(progress) = progress {
            return Ok((opened, progress));
        }
    }
}

/// After an error, the alert that tells the peer of it. Asked for more than waits to be sent, it would go on
/// with what came, and fail again: two fatal alerts are an assertion that fails.
fn say_why(connection: &mut UnbufferedServerConnection, rest: &mut [u8], answer: &mut Vec<u8>) {
    while connection.wants_write() {
        let Ok(ConnectionState::EncodeTlsData(data)) = connection.process_tls_records(rest).state else {
            return;
        };
        encode(data, answer);
    }
}

fn encode(mut data: EncodeTlsData<'_, Data>, out: &mut Vec<u8>) {
    let (at, mut room) = (out.len(), 0);
    loop {
        out.resize(at + room, 0);
        match data.encode(&mut out[at..]) {
            Ok(written) => return out.truncate(at + written),
            Err(EncodeError::InsufficientSize(more)) => room = more.required_size,
            Err(EncodeError::AlreadyEncoded) => return out.truncate(at),
        }
    }
}

/// Length of a record by its head. `None`: it has not come whole.
fn record_bytes(bytes: &[u8]) -> Option<usize> {
    let &[_, _, _, high, low, ..] = bytes else { return None };
    Some(HEAD_BYTES + usize::from(u16::from_be_bytes([high, low])))
}

/// How many bytes a record lacks, as far as it says. None if it is whole, or to be refused by its head.
fn lacks(record: &[u8]) -> usize {
    match record_bytes(record) {
        None => HEAD_BYTES - record.len(),
        Some(bytes) if bytes > RECORD_BYTES_MAX => 0,
        Some(bytes) => bytes.saturating_sub(record.len()),
    }
}

/// Bytes of the whole records that `bytes` begin with, so many at most, and of one that is to be refused;
/// and whether these are all.
fn whole_records(bytes: &[u8], most: usize) -> (usize, bool) {
    let (mut whole, mut count) = (0, 0);
    while let Some(record) = record_bytes(&bytes[whole..]) {
        if record > RECORD_BYTES_MAX {
            return (bytes.len(), true);
        }
        if whole + record > bytes.len() {
            break;
        }
        if count == most {
            return (whole, false);
        }
        (whole, count) = (whole + record, count + 1);
    }
    (whole, true)
}
