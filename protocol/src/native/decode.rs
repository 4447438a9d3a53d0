//! Decodes native frames. Results borrow from the input.

use super::batch::{DeliverBatch, Messages, PublishBatch};
use super::control::{self, Control};
use super::header::{FrameType, Header};
use crate::command::{Deliver, Publish, SubjectRef};
use crate::error::DecodeError;
use crate::limits::{CONTROL_BODY_BYTES_MAX, HEADER_BYTES, PROOF_BODY_BYTES_MAX};
use crate::varint;

/// The limits that the receiver enforces.
#[derive(Clone, Copy, Debug)]
pub struct DecodeLimits {
    /// Maximum body size of any frame. Control frames other than STREAM also have a fixed limit.
    pub body_bytes_max: u32,
}

/// The result of [`decode_frame`].
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Decoded<'a> {
    /// The input is valid so far. Decoding needs at least `bytes_needed` bytes from the start of the frame.
    Incomplete { bytes_needed: usize },
    /// A complete frame, which took the first `consumed` bytes of the input.
    Frame { frame: Frame<'a>, consumed: usize },
}

/// A native frame of either direction.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Frame<'a> {
    Publish(Publish<'a>),
    Deliver(Deliver<'a>),
    PublishBatch(PublishBatch<'a>),
    DeliverBatch(DeliverBatch<'a>),
    Control(Control<'a>),
}

/// Decodes the frame at the start of `input`. An invalid header fails without waiting for the body.
#[inline]
pub fn decode_frame<'a>(input: &'a [u8], limits: &DecodeLimits) -> Result<Decoded<'a>, DecodeError> {
    let Some(header) = Header::decode(input)? else {
        return Ok(Decoded::Incomplete { bytes_needed: HEADER_BYTES });
    };
    let body_bytes_max = match header.frame_type {
        kind if kind.is_message() => limits.body_bytes_max,
        FrameType::Stream => limits.body_bytes_max,
        FrameType::Proof => PROOF_BODY_BYTES_MAX.min(limits.body_bytes_max),
        _ => CONTROL_BODY_BYTES_MAX.min(limits.body_bytes_max),
    };
    if header.body_bytes > body_bytes_max {
        return Err(DecodeError::BodyTooLong { body_bytes: header.body_bytes, body_bytes_max });
    }
    let consumed = HEADER_BYTES + header.body_bytes as usize;
    let Some(body) = input.get(HEADER_BYTES..consumed) else {
        return Ok(Decoded::Incomplete { bytes_needed: consumed });
    };
    let frame = match header.frame_type {
        FrameType::Publish => Frame::Publish(publish(&header, body)?),
        FrameType::Deliver => Frame::Deliver(deliver(&header, body)?),
        FrameType::PublishBatch => Frame::PublishBatch(publish_batch(&header, body)?),
        FrameType::DeliverBatch => Frame::DeliverBatch(deliver_batch(&header, body)?),
        _ => Frame::Control(control::decode(&header, body)?),
    };
    Ok(Decoded::Frame { frame, consumed })
}

#[inline]
fn publish<'a>(header: &Header, body: &'a [u8]) -> Result<Publish<'a>, DecodeError> {
    let mut body = Body(body);
    let subject = body.subject(header)?;
    if subject == SubjectRef::Interned(0) {
        return Err(DecodeError::InternedZero);
    }
    let reply = if header.flags.reply() { Some(body.text("reply subject")?) } else { None };
    let header_bytes = body.header_bytes(header)?;
    Ok(Publish {
        flags: header.flags,
        timestamp_nanos: header.timestamp_nanos,
        correlation_id: header.correlation_id,
        subject,
        reply,
        header_bytes,
        payload: body.0,
    })
}

#[inline]
fn deliver<'a>(header: &Header, body: &'a [u8]) -> Result<Deliver<'a>, DecodeError> {
    let mut body = Body(body);
    let subscription_id = body.varint("subscription id")?;
    let subject = body.subject(header)?;
    let reply = if header.flags.reply() { Some(body.text("reply subject")?) } else { None };
    let header_bytes = body.header_bytes(header)?;
    Ok(Deliver {
        flags: header.flags,
        timestamp_nanos: header.timestamp_nanos,
        correlation_id: header.correlation_id,
        subscription_id,
        subject,
        reply,
        header_bytes,
        payload: body.0,
    })
}

#[inline]
fn publish_batch<'a>(header: &Header, body: &'a [u8]) -> Result<PublishBatch<'a>, DecodeError> {
    let mut body = Body(body);
    let subject = body.subject(header)?;
    if subject == SubjectRef::Interned(0) {
        return Err(DecodeError::InternedZero);
    }
    Ok(PublishBatch {
        flags: header.flags,
        timestamp_nanos: header.timestamp_nanos,
        correlation_id: header.correlation_id,
        subject,
        messages: Messages::new(body.0)?,
    })
}

#[inline]
fn deliver_batch<'a>(header: &Header, body: &'a [u8]) -> Result<DeliverBatch<'a>, DecodeError> {
    let mut body = Body(body);
    let subscription_id = body.varint("subscription id")?;
    let subject = body.subject(header)?;
    Ok(DeliverBatch {
        flags: header.flags,
        timestamp_nanos: header.timestamp_nanos,
        correlation_id: header.correlation_id,
        subscription_id,
        subject,
        messages: Messages::new(body.0)?,
    })
}

/// The unread part of a complete frame body.
struct Body<'a>(&'a [u8]);

impl<'a> Body<'a> {
    #[inline]
    fn varint(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        let (value, bytes) = varint::decode(self.0)?.ok_or(DecodeError::Truncated { field })?;
        self.0 = &self.0[bytes..];
        Ok(value)
    }

    #[inline]
    fn text(&mut self, field: &'static str) -> Result<&'a [u8], DecodeError> {
        let bytes = self.varint(field)? as usize;
        let (text, rest) = self.0.split_at_checked(bytes).ok_or(DecodeError::Truncated { field })?;
        self.0 = rest;
        Ok(text)
    }

    /// Reads the length of the header block, which starts the rest of the body.
    #[inline]
    fn header_bytes(&mut self, header: &Header) -> Result<u32, DecodeError> {
        if !header.flags.headers() {
            return Ok(0);
        }
        match self.varint("headers")? {
            0 => Err(DecodeError::NoHeaders),
            bytes if bytes as usize > self.0.len() => Err(DecodeError::Truncated { field: "headers" }),
            bytes => Ok(bytes),
        }
    }

    #[inline]
    fn subject(&mut self, header: &Header) -> Result<SubjectRef<'a>, DecodeError> {
        if header.flags.interned() {
            self.varint("subject").map(SubjectRef::Interned)
        } else {
            self.text("subject").map(SubjectRef::Literal)
        }
    }
}
