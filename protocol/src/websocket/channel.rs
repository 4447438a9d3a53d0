//! The server side of a connection after the upgrade. It unpacks received messages, packs the dialect's
//! output into frames, and answers pings and close frames.

use super::deflate::{Deflate, Inflation};
use super::encode::{self, Frame};
use super::frame::{Control, Data, Decoder, Masking, Step};
use super::text::Utf8;
use super::upgrade::{Subprotocol, Upgrade};
use super::{Fault, Opcode, close};
use std::fmt;

/// Maximum size of a message to a client. It bounds the delay of a frame queued after it, such as a pong.
pub const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a message to a browser, which passes only complete messages to the page.
pub const BROWSER_MESSAGE_BYTES_MAX: usize = 4096;
/// Limit on the size of queued pongs.
const PONGS_BYTES_MAX: usize = 2048;
/// A frame with a shorter payload cannot hold an operation of either dialect, but costs as much to process.
const SAYING_BYTES_MIN: usize = 6;
/// Limit on such short frames and control frames between two calls of [`Channel::answer`].
const CHATTER_MAX: u16 = 1024;
/// Upper bound on the bytes inflated between two calls of [`Channel::answer`].
pub const STEP_BYTES_MAX: usize = 48 << 10;
/// The inflation budget between two calls of [`Channel::answer`], in inflated bytes. No step starts once it
/// is spent. The next two constants are the cost of a compressed byte and of a step.
const WORK_MAX: usize = 32 << 10;
const WORK_A_BYTE: usize = 8;
const WORK_A_CALL: usize = 128;
/// Before login, a client may inflate to this many bytes, plus `UNADMITTED_RATIO` per compressed byte.
const UNADMITTED_BYTES: usize = 64 << 10;
const UNADMITTED_RATIO: usize = 100;

/// The WebSocket state of one client connection.
#[derive(Debug)]
pub struct Channel {
    decoder: Decoder,
    utf8: Utf8,
    /// Pong frames that have not been sent yet.
    pongs: Vec<u8>,
    /// The number of short frames and control frames since the last call of `answer`.
    chatter: u16,
    message_bytes_max: usize,
    /// Each line is still sent as its own message. Some clients expect that for `INFO` and the first `PONG`.
    greets: bool,
    has_closed: bool,
    compresses: bool,
    inflation: Option<Box<Inflation>>,
    /// The inflation budget spent since the last call of `answer`.
    work: usize,
    /// The bytes that may still be inflated before login, or `None` after it.
    allowance: Option<usize>,
}

/// Why a client's input has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// The client sent a close frame, optionally with a code.
    Closed(Option<u16>),
    Fault(Fault),
}

impl fmt::Display for End {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::Closed(Some(code)) => write!(formatter, "closed by the client with code {code}"),
            End::Closed(None) => formatter.write_str("closed by the client"),
            End::Fault(fault) => fault.fmt(formatter),
        }
    }
}

impl Channel {
    pub fn new(upgrade: &Upgrade) -> Channel {
        let masking = if upgrade.unmasked { Masking::Refused } else { Masking::Required };
        let browser = upgrade.browser;
        Channel {
            decoder: Decoder::new(masking).with_compression(upgrade.compression),
            utf8: Utf8::default(),
            pongs: Vec::new(),
            chatter: 0,
            message_bytes_max: if browser { BROWSER_MESSAGE_BYTES_MAX } else { MESSAGE_BYTES_MAX },
            greets: upgrade.subprotocol == Subprotocol::Nats,
            has_closed: false,
            compresses: upgrade.compression,
            inflation: None,
            work: 0,
            allowance: Some(UNADMITTED_BYTES),
        }
    }

    /// Lifts the limit on the compression ratio. Call it once the client has logged in.
    pub fn admit(&mut self) {
        self.allowance = None;
    }

    /// Consumes bytes from the front of `input` and returns the next part of a message, unmasked in place or
    /// inflated. Returns `None` when the input is used up or the channel [is behind](Channel::is_behind).
    #[inline]
    pub fn next<'d, 'i: 'd>(
        &mut self,
        input: &mut &'i mut [u8],
        deflate: &'d mut Deflate,
    ) -> Result<Option<Data<'d>>, End> {
        if !self.is_behind() {
            let Some(data) = self.next_of_frame(input)? else { return Ok(None) };
            if !self.decoder.is_compressed() {
                return self.checked(data).map(Some).map_err(End::Fault);
            }
            self.inflation.get_or_insert_with(|| Box::new(deflate.begin(data.opcode))).push(&data);
        }
        (self.work < WORK_MAX).then(|| self.inflate(deflate)).transpose().map_err(End::Fault)
    }

    /// Whether data is left to inflate. To continue, call [`Channel::answer`], then [`Channel::next`] with
    /// the remaining input.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.inflation.as_ref().is_some_and(|inflation| inflation.goes_on)
    }

    /// Whether permessage-deflate was negotiated.
    pub fn compresses(&self) -> bool {
        self.compresses
    }

    /// The memory held for a compressed message that is partly processed.
    pub fn held_bytes(&self) -> usize {
        self.inflation.as_ref().map_or(0, |inflation| inflation.held_bytes())
    }

    fn inflate<'d>(&mut self, deflate: &'d mut Deflate) -> Result<Data<'d>, Fault> {
        let mut inflation = self.inflation.take().expect("it is behind");
        let (step, opcode) = (deflate.step(&mut inflation)?, inflation.opcode);
        self.work += WORK_A_CALL + WORK_A_BYTE * step.input_bytes + step.output_bytes;
        if let Some(allowance) = &mut self.allowance {
            let earned = *allowance + UNADMITTED_RATIO * step.input_bytes;
            *allowance = earned.checked_sub(step.output_bytes).ok_or(Fault::Ratio)?;
        }
        if step.last {
            deflate.end(*inflation);
        } else {
            self.inflation = Some(inflation);
        }
        self.checked(Data { opcode, bytes: deflate.inflated(&step), last: step.last })
    }

    #[inline]
    fn checked<'d>(&mut self, data: Data<'d>) -> Result<Data<'d>, Fault> {
        if data.opcode == Opcode::Text {
            self.utf8.check(data.bytes, data.last)?;
        }
        Ok(data)
    }

    #[inline]
    fn next_of_frame<'i>(&mut self, input: &mut &'i mut [u8]) -> Result<Option<Data<'i>>, End> {
        loop {
            let Some(step) = self.decoder.next(input).map_err(End::Fault)? else { return Ok(None) };
            let says = matches!(&step, Step::Data(data) if data.bytes.len() >= SAYING_BYTES_MIN);
            self.chatter += u16::from(!says);
            if self.chatter > CHATTER_MAX {
                return Err(End::Fault(Fault::Chatter));
            }
            match step {
                Step::Data(data) => return Ok(Some(data)),
                Step::Ping(ping) => self.pong(&ping),
                Step::Pong(_) => {}
                Step::Close(payload) => {
                    let code = close::read(&payload).map_err(End::Fault)?.map(|(code, _)| code);
                    return Err(End::Closed(code));
                }
            }
        }
    }

    /// Whether pongs are waiting to be sent.
    pub fn has_answers(&self) -> bool {
        !self.pongs.is_empty()
    }

    /// Appends any queued pongs, and resets the limits on short frames and inflation. Call it after each
    /// read.
    pub fn answer(&mut self, out: &mut Vec<u8>) {
        (self.chatter, self.work) = (0, 0);
        if self.has_answers() {
            let pongs = std::mem::take(&mut self.pongs);
            out.extend_from_slice(if self.has_closed { &[] } else { &pongs });
        }
    }

    /// Queues a pong. In a flood of pings the earlier pongs are dropped, since the latest one also shows that
    /// the server is alive.
    #[cold]
    fn pong(&mut self, ping: &Control) {
        if self.pongs.len() > PONGS_BYTES_MAX {
            self.pongs.clear();
        }
        encode::control(&mut self.pongs, Opcode::Pong, ping);
    }

    /// Appends any queued pongs, then `parts` in as many messages as the size limit requires. Appends nothing
    /// after a close frame.
    pub fn pack(&mut self, parts: &[&[u8]], deflate: &mut Deflate, out: &mut Vec<u8>) {
        self.answer(out);
        if self.has_closed {
            return;
        }
        if !self.greets && !self.compresses {
            return pack(parts, self.message_bytes_max, out);
        }
        // Each message is a single frame, because Safari fails on compressed fragments.
        for message in self.greet(&parts.concat(), out).chunks(self.message_bytes_max) {
            match self.compresses.then(|| deflate.compress(message)).flatten() {
                Some(payload) => {
                    out.extend_from_slice(&Frame::message(payload.len()).head().compressed());
                    out.extend_from_slice(payload);
                }
                None => pack(&[message], self.message_bytes_max, out),
            }
        }
    }

    /// Appends each line as its own message, until the first `PONG` or delivery. Returns the remaining bytes.
    fn greet<'b>(&mut self, mut rest: &'b [u8], out: &mut Vec<u8>) -> &'b [u8] {
        while self.greets
            && let Some(end) = rest.iter().position(|&byte| byte == b'\n')
            && !rest.starts_with(b"MSG ")
            && !rest.starts_with(b"HMSG ")
        {
            let (line, behind) = rest.split_at(end + 1);
            self.greets = !line.starts_with(b"PONG");
            pack(&[line], self.message_bytes_max, out);
            rest = behind;
        }
        self.greets &= rest.is_empty();
        rest
    }

    /// Appends a close frame, after which the channel sends nothing. Later calls have no effect.
    pub fn close(&mut self, code: u16, reason: &str, out: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.has_closed, true) {
            encode::close(out, code, reason);
        }
    }

    /// Appends the close frame that answers a client's close frame or protocol error.
    pub fn end(&mut self, end: End, out: &mut Vec<u8>) {
        match end {
            End::Closed(Some(code)) => self.close(code, "", out),
            End::Closed(None) if self.has_closed => {}
            End::Closed(None) => {
                self.has_closed = true;
                encode::control(out, Opcode::Close, b"");
            }
            End::Fault(fault) => self.close(fault.code(), &fault.to_string(), out),
        }
    }
}

/// Appends the segments as messages of at most `message_bytes_max` bytes.
fn pack(mut segments: &[&[u8]], message_bytes_max: usize, out: &mut Vec<u8>) {
    let mut left: usize = segments.iter().map(|segment| segment.len()).sum();
    out.reserve(left + (left / message_bytes_max + 1) * super::HEAD_BYTES_MAX);
    let mut first: &[u8] = &[];
    while left > 0 {
        let mut message_left = left.min(message_bytes_max);
        left -= message_left;
        out.extend_from_slice(&Frame::message(message_left).head());
        while message_left > 0 {
            if first.is_empty() {
                (first, segments) = segments.split_first().expect("their lengths were added");
                continue;
            }
            let (bytes, rest) = first.split_at(message_left.min(first.len()));
            out.extend_from_slice(bytes);
            message_left -= bytes.len();
            first = rest;
        }
    }
}
