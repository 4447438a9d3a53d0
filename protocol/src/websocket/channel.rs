//! A server's end of a connection behind its upgrade: messages in, bytes of the dialect out in frames; pings
//! and closes are answered here.

use super::deflate::{Deflate, Inflation};
use super::encode::{self, Frame};
use super::frame::{Control, Data, Decoder, Masking, Step};
use super::text::Utf8;
use super::upgrade::{Subprotocol, Upgrade};
use super::{Fault, Opcode, close};
use std::fmt;

/// Longest message to a client; what waits behind it, like a pong, is not late by more.
pub const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Likewise to a browser, whose page is handed whole messages only.
pub const BROWSER_MESSAGE_BYTES_MAX: usize = 4096;
/// Answers to pings that may wait.
const PONGS_BYTES_MAX: usize = 2048;
/// Frames with fewer bytes hold no operation of any dialect, and take as much time as others.
const SAYING_BYTES_MIN: usize = 6;
/// So many of them, and control frames, may come before this side answers.
const CHATTER_MAX: u16 = 1024;
/// The most that is inflated between two calls of [`Channel::answer`].
pub const STEP_BYTES_MAX: usize = 48 << 10;
/// Work after which no more is begun until then, in inflated bytes; what a compressed byte counts, and a
/// call.
const WORK_MAX: usize = 32 << 10;
const WORK_A_BYTE: usize = 8;
const WORK_A_CALL: usize = 128;
/// Before admission so many bytes may be inflated, and so many more for each compressed one.
const UNADMITTED_BYTES: usize = 64 << 10;
const UNADMITTED_RATIO: usize = 100;

#[derive(Debug)]
pub struct Channel {
    decoder: Decoder,
    utf8: Utf8,
    /// Pongs that are not said yet.
    pongs: Vec<u8>,
    /// Frames since the last answer that said next to nothing.
    chatter: u16,
    message_bytes_max: usize,
    /// Some clients read `INFO` and the first `PONG` as messages of their own.
    greets: bool,
    has_closed: bool,
    compresses: bool,
    inflation: Option<Box<Inflation>>,
    /// Of inflating, since the last answer.
    work: usize,
    /// Bytes that may still be inflated, until the client is admitted.
    allowance: Option<usize>,
}

/// Why nothing more is heard of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    /// It closed, perhaps with a code.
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

    /// The client is known: it may compress as well as it can.
    pub fn admit(&mut self) {
        self.allowance = None;
    }

    /// The next bytes of a message, unmasked where they lie or inflated, and cut off the front of `input`.
    /// `None` when all of it is used up, or the channel [is behind](Channel::is_behind).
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

    /// Whether there is more to inflate. It goes on after [`Channel::answer`], with what was left of the
    /// input.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.inflation.as_ref().is_some_and(|inflation| inflation.goes_on)
    }

    pub fn compresses(&self) -> bool {
        self.compresses
    }

    /// Memory for a compressed message that has begun.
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

    /// Whether there is something to say beside messages.
    pub fn has_answers(&self) -> bool {
        !self.pongs.is_empty()
    }

    /// Writes the answers to pings, if there were some. To be called after each read.
    pub fn answer(&mut self, out: &mut Vec<u8>) {
        (self.chatter, self.work) = (0, 0);
        if self.has_answers() {
            let pongs = std::mem::take(&mut self.pongs);
            out.extend_from_slice(if self.has_closed { &[] } else { &pongs });
        }
    }

    /// Whoever sends very many pings is answered the last: it says that this side lives as well.
    #[cold]
    fn pong(&mut self, ping: &Control) {
        if self.pongs.len() > PONGS_BYTES_MAX {
            self.pongs.clear();
        }
        encode::control(&mut self.pongs, Opcode::Pong, ping);
    }

    /// Writes bytes of the dialect, in as many messages as it takes, behind the answers to pings.
    pub fn pack(&mut self, parts: &[&[u8]], deflate: &mut Deflate, out: &mut Vec<u8>) {
        self.answer(out);
        if self.has_closed {
            return;
        }
        if !self.greets && !self.compresses {
            return pack(parts, self.message_bytes_max, out);
        }
        // Each in one frame: Safari fails on compressed fragments.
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

    /// Writes each line as a message, until it has written a PONG. Returns what is left.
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

    /// Writes this side's close, after which it says nothing; the first counts.
    pub fn close(&mut self, code: u16, reason: &str, out: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.has_closed, true) {
            encode::close(out, code, reason);
        }
    }

    /// Writes what a client is told that closed, or made an error.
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

/// Writes bytes as messages of so many at most.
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
