//! Received frames, cut anywhere: payloads are unmasked where they lie and handed on at once.
//!
//! What a frame claims to be long costs nothing: of a frame that is not whole, the decoder keeps its head, or
//! the up to 125 bytes of a control frame.

use super::opcode::{COMPRESSED, LAST, MASKED};
use super::{CONTROL_BYTES_MAX, Fault, HEAD_BYTES_MAX, Mask, Opcode, close};
use std::ops::Deref;

const RESERVED: u8 = 0x70;

/// Who masks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Masking {
    /// The peer must: it is a client.
    Required,
    /// It must not: it is a server, or both agreed to do without.
    Refused,
}

/// The frames of one peer. After a [`Fault`] it is of no use any more.
#[derive(Debug)]
pub struct Decoder {
    /// Bytes of the payload that are yet to come.
    left: u64,
    control: Option<Box<Control>>,
    head: [u8; HEAD_BYTES_MAX],
    head_bytes: u8,
    mask: Mask,
    place: Place,
    masking: Masking,
    /// What the first frame of the message said that frames belong to; between messages there is none.
    message: Option<Opcode>,
    /// The message ends with this frame.
    last: bool,
    /// Messages may be compressed; the last one that began is.
    compression: bool,
    compressed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Place {
    Head,
    Data,
    Control(Opcode),
    /// The peer has closed: what it says after that is no concern of anybody.
    Closed,
}

/// Something that arrived.
#[derive(Debug)]
pub enum Step<'i> {
    Data(Data<'i>),
    /// To be answered by a pong with the same payload.
    Ping(Box<Control>),
    Pong(Box<Control>),
    /// To be answered by a close with the same code; what comes after it is skipped.
    Close(Box<Control>),
}

/// The next bytes of a message; none, if its frame is empty.
#[derive(PartialEq, Eq, Debug)]
pub struct Data<'i> {
    /// Of the message: text or binary.
    pub opcode: Opcode,
    pub bytes: &'i mut [u8],
    /// The message ends with them.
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

    /// Whether permessage-deflate was agreed on.
    pub fn with_compression(self, compression: bool) -> Decoder {
        Decoder { compression, ..self }
    }

    /// Whether the last [`Data`] is of a compressed message.
    pub fn is_compressed(&self) -> bool {
        self.compressed
    }

    /// The next step, if `input` has one; it is cut off the front of that. `None` when all input is used up.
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

    /// Whether a message has begun and not ended.
    pub fn is_inside_message(&self) -> bool {
        self.message.is_some()
    }

    /// Gathers the head of a frame. Returns whether it is whole.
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
            // A peer that speaks something else may wait for an answer.
            if have < 2 && self.head_bytes == 2 {
                self.check_start()?;
            }
        }
        self.head_bytes = 0;
        self.enter()?;
        Ok(true)
    }

    /// Judges a frame by its first two bytes.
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

    /// Begins the payload of the frame whose head is whole.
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

/// Length of a head, by its second byte.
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

/// Cuts up to so many bytes off the front of the input.
#[inline]
fn take<'i>(input: &mut &'i mut [u8], most: usize) -> &'i mut [u8] {
    let all = std::mem::take(input);
    let (taken, rest) = all.split_at_mut(most.min(all.len()));
    *input = rest;
    taken
}

const _: () = assert!(size_of::<Decoder>() <= 48, "a connection is idle most of the time");
