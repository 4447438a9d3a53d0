//! Decodes frames from input that may be split anywhere. Payloads are unmasked in place and returned at once.
//!
//! The announced length of a frame costs no memory. For an incomplete frame, the decoder keeps only the
//! header, or the up to 125 bytes of a control frame.

use super::opcode::{COMPRESSED, LAST, MASKED};
use super::{CONTROL_BYTES_MAX, Fault, HEAD_BYTES_MAX, Mask, Opcode, close};
use std::ops::Deref;

const RESERVED: u8 = 0x70;

/// Whether the peer must mask its frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Masking {
    /// The peer is a client and must mask.
    Required,
    /// The peer must not mask: it is a server, or both sides agreed to disable masking.
    Refused,
}

/// Decodes the frames of one peer. It must not be used after a [`Fault`].
#[derive(Debug)]
pub struct Decoder {
    /// The payload bytes of the current frame that have not arrived yet.
    left: u64,
    control: Option<Box<Control>>,
    head: [u8; HEAD_BYTES_MAX],
    head_bytes: u8,
    mask: Mask,
    place: Place,
    masking: Masking,
    /// The opcode of the current message's first frame, or `None` between messages.
    message: Option<Opcode>,
    /// The current frame is the last of its message.
    last: bool,
    /// permessage-deflate was negotiated. `compressed` tells whether the latest message uses it.
    compression: bool,
    compressed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Head,
    Data,
    Control(Opcode),
    /// The peer has sent a close frame. Further input is discarded.
    Closed,
}

/// A part of a message, or a complete control frame.
#[derive(Debug)]
pub enum Step<'i> {
    Data(Data<'i>),
    /// The caller must send a pong with the same payload.
    Ping(Box<Control>),
    Pong(Box<Control>),
    /// The caller must send a close frame with the same code. The decoder discards further input.
    Close(Box<Control>),
}

/// The next bytes of a message. They are empty for an empty frame.
#[derive(PartialEq, Eq, Debug)]
pub struct Data<'i> {
    /// The type of the message: text or binary.
    pub opcode: Opcode,
    pub bytes: &'i mut [u8],
    /// These are the last bytes of the message.
    pub last: bool,
}

/// The payload of a control frame.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Control {
    length: u8,
    bytes: [u8; CONTROL_BYTES_MAX],
}

impl Deref for Control {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

impl Decoder {
    pub fn new(masking: Masking) -> Decoder {
        Decoder {
            left: 0,
            control: None,
            head: [0; HEAD_BYTES_MAX],
            head_bytes: 0,
            mask: Mask::default(),
            place: Place::Head,
            masking,
            message: None,
            last: false,
            compression: false,
            compressed: false,
        }
    }

    /// Sets whether permessage-deflate was negotiated.
    pub fn with_compression(self, compression: bool) -> Decoder {
        Decoder { compression, ..self }
    }

    /// Whether the latest [`Data`] belongs to a compressed message.
    pub fn is_compressed(&self) -> bool {
        self.compressed
    }

    /// Consumes bytes from the front of `input` and returns the next step, or `None` if it needs more input.
    pub fn next<'i>(&mut self, input: &mut &'i mut [u8]) -> Result<Option<Step<'i>>, Fault> {
        loop {
            match self.place {
                Place::Head => {
                    if !self.head(input)? {
                        return Ok(None);
                    }
                }
                Place::Data => return Ok(self.data(input).map(Step::Data)),
                Place::Control(opcode) => return self.control(opcode, input),
                Place::Closed => {
                    *input = &mut [];
                    return Ok(None);
                }
            }
        }
    }

    /// Whether a message has started and not yet ended.
    pub fn is_inside_message(&self) -> bool {
        self.message.is_some()
    }

    /// Buffers the frame header. Returns whether it is complete.
    fn head(&mut self, input: &mut &mut [u8]) -> Result<bool, Fault> {
        loop {
            let have = usize::from(self.head_bytes);
            let needed = if have < 2 { 2 } else { head_bytes(self.head[1]) };
            if have == needed {
                break;
            }
            let more = take(input, needed - have);
            if more.is_empty() {
                return Ok(false);
            }
            self.head[have..have + more.len()].copy_from_slice(more);
            self.head_bytes += more.len() as u8;
            // Fail early: a peer that speaks another protocol may send no more until it gets a reply.
            if have < 2 && self.head_bytes == 2 {
                self.check_start()?;
            }
        }
        self.head_bytes = 0;
        self.enter()?;
        Ok(true)
    }

    /// Validates the first two bytes of a frame.
    fn check_start(&self) -> Result<(), Fault> {
        let [first, second, ..] = self.head;
        let opcode = Opcode::from_bits(first & 0x0f).ok_or(Fault::Opcode(first & 0x0f))?;
        let begins = matches!(opcode, Opcode::Text | Opcode::Binary);
        let meant = if begins && self.compression { COMPRESSED } else { 0 };
        if first & RESERVED & !meant != 0 {
            return Err(Fault::ReservedBits);
        }
        if (second & MASKED != 0) != (self.masking == Masking::Required) {
            return Err(Fault::Masking);
        }
        match opcode {
            _ if opcode.is_control() && first & LAST == 0 => Err(Fault::ControlFragment),
            _ if opcode.is_control() && usize::from(second & !MASKED) > CONTROL_BYTES_MAX => {
                Err(Fault::ControlLength)
            }
            Opcode::Continuation if self.message.is_none() => Err(Fault::NoMessage),
            _ if begins && self.message.is_some() => Err(Fault::MessageInside),
            _ => Ok(()),
        }
    }

    /// Parses the complete header and prepares to read the payload.
    fn enter(&mut self) -> Result<(), Fault> {
        let [first, second, long @ ..] = self.head;
        let length = second & !MASKED;
        let [a, b, c, d, e, f, g, h, ..] = long;
        self.left = match length {
            126 => u64::from(u16::from_be_bytes([a, b])),
            127 => u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            short => short.into(),
        };
        if self.left >> 63 != 0 {
            return Err(Fault::Length);
        }
        if self.masking == Masking::Required {
            let end = head_bytes(second);
            self.mask = Mask(self.head[end - 4..end].try_into().expect("four bytes"));
        }
        let opcode = Opcode::from_bits(first & 0x0f).expect("it was checked");
        if opcode.is_control() {
            self.control = Some(Box::new(Control { length: 0, bytes: [0; CONTROL_BYTES_MAX] }));
            self.place = Place::Control(opcode);
            return Ok(());
        }
        if opcode != Opcode::Continuation {
            self.message = Some(opcode);
            self.compressed = first & COMPRESSED != 0;
        }
        self.last = first & LAST != 0;
        self.place = Place::Data;
        Ok(())
    }

    #[inline]
    fn data<'i>(&mut self, input: &mut &'i mut [u8]) -> Option<Data<'i>> {
        if self.left > 0 && input.is_empty() {
            return None;
        }
        let most = usize::try_from(self.left).unwrap_or(usize::MAX);
        let bytes = take(input, most);
        if self.masking == Masking::Required {
            self.mask.apply(bytes);
        }
        self.left -= bytes.len() as u64;
        let opcode = self.message.expect("data belongs to a message");
        let ends = self.left == 0;
        let last = ends && self.last;
        if ends {
            self.place = Place::Head;
        }
        if last {
            self.message = None;
        }
        Some(Data { opcode, bytes, last })
    }

    #[cold]
    fn control<'i>(&mut self, opcode: Opcode, input: &mut &'i mut [u8]) -> Result<Option<Step<'i>>, Fault> {
        let control = self.control.as_mut().expect("made with the head");
        let bytes = take(input, self.left as usize);
        self.mask.apply(bytes);
        let start = usize::from(control.length);
        control.bytes[start..start + bytes.len()].copy_from_slice(bytes);
        control.length += bytes.len() as u8;
        self.left -= bytes.len() as u64;
        if self.left > 0 {
            return Ok(None);
        }
        self.place = Place::Head;
        let control = self.control.take().expect("it is still there");
        Ok(Some(match opcode {
            Opcode::Ping => Step::Ping(control),
            Opcode::Pong => Step::Pong(control),
            _ => {
                close::read(&control)?;
                self.place = Place::Closed;
                Step::Close(control)
            }
        }))
    }
}

/// The length of a frame header, given its second byte.
#[inline]
fn head_bytes(second: u8) -> usize {
    let mask = if second & MASKED != 0 { 4 } else { 0 };
    let length = match second & !MASKED {
        126 => 2,
        127 => 8,
        _ => 0,
    };
    2 + length + mask
}

/// Splits up to `most` bytes off the front of the input.
#[inline]
fn take<'i>(input: &mut &'i mut [u8], most: usize) -> &'i mut [u8] {
    let all = std::mem::take(input);
    let (taken, rest) = all.split_at_mut(most.min(all.len()));
    *input = rest;
    taken
}

const _: () = assert!(size_of::<Decoder>() <= 48, "a connection is idle most of the time");
