//! A server's end of a connection behind its upgrade: messages in, bytes of the dialect out in frames; pings
//! and closes are answered here.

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
            decoder: Decoder::new(masking),
            utf8: Utf8::default(),
            pongs: Vec::new(),
            chatter: 0,
            message_bytes_max: if browser { BROWSER_MESSAGE_BYTES_MAX } else { MESSAGE_BYTES_MAX },
            greets: upgrade.subprotocol == Subprotocol::Nats,
            has_closed: false,
        }
    }

    /// The next bytes of a message, unmasked where they lie, and cut off the front of `input`. `None` when
    /// all of it is used up.
    #[inline]
    pub fn next<'i>(&mut self, input: &mut &'i mut [u8]) -> Result<Option<Data<'i>>, End> {
        loop {
            let Some(step) = self.decoder.next(input).map_err(End::Fault)? else { return Ok(None) };
            let says = matches!(&step, Step::Data(data) if data.bytes.len() >= SAYING_BYTES_MIN);
            self.chatter += u16::from(!says);
            if self.chatter > CHATTER_MAX {
                return Err(End::Fault(Fault::Chatter));
            }
            match step {
                Step::Data(data) => {
                    if data.opcode == Opcode::Text {
                        self.utf8.check(data.bytes, data.last).map_err(End::Fault)?;
                    }
                    return Ok(Some(data));
                }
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
        self.chatter = 0;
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
    pub fn pack(&mut self, parts: &[&[u8]], out: &mut Vec<u8>) {
        self.answer(out);
        if self.has_closed {
            return;
        }
        if self.greets {
            return self.greet(&parts.concat(), out);
        }
        pack(parts, self.message_bytes_max, out);
    }

    /// Writes each line as a message, until it has written a PONG.
    fn greet(&mut self, mut rest: &[u8], out: &mut Vec<u8>) {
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
        pack(&[rest], self.message_bytes_max, out);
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
