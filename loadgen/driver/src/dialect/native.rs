//! ringbolt's native dialect, through `ringbolt-protocol`.

use super::messages::{Incoming, Message, Outgoing, Parsed};
use super::{greetings, wrong_port};
use ringbolt_protocol::command::{Compression, Flags, Publish, SubjectRef};
use ringbolt_protocol::limits::FRAME_BODY_BYTES_CEILING;
use ringbolt_protocol::native::control::{Control, Hello};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::encode;

pub(crate) const LIMITS: DecodeLimits = DecodeLimits { body_bytes_max: FRAME_BODY_BYTES_CEILING };

pub(crate) const HELLO: Hello<'static> = Hello {
    name: "ringbolt-loadgen",
    library: concat!("ringbolt-loadgen ", env!("CARGO_PKG_VERSION")),
    batches: true,
    ..Hello::PLAIN
};

#[inline]
pub(super) fn publish_head(message: &Outgoing<'_>, out: &mut Vec<u8>) {
    let subject = match message.number {
        0 => SubjectRef::Literal(message.subject.as_bytes()),
        number => SubjectRef::Interned(number),
    };
    let block = message.key.map(|key| format!("NATS/1.0\r\nKey: {key}\r\n\r\n")).unwrap_or_default();
    let publish = Publish {
        flags: Flags::new(message.priority, Compression::None),
        timestamp_nanos: message.timestamp_nanos,
        correlation_id: message.correlation_id,
        subject,
        reply: message.reply.map(str::as_bytes),
        header_bytes: block.len() as u32,
        payload: &[],
    };
    encode::publish_head(out, &publish, block.len() + message.payload_bytes);
    out.extend_from_slice(block.as_bytes());
}

#[inline]
pub(super) fn parse(input: &[u8]) -> Parsed<'_> {
    let explain =
        |error| wrong_port::instead_of(wrong_port::NATIVE_PORT, input).unwrap_or_else(|| format!("{error}"));
    let Decoded::Frame { frame, consumed } = decode_frame(input, &LIMITS).map_err(explain)? else {
        return Ok(None);
    };
    let incoming = match &frame {
        Frame::Deliver(deliver) => Incoming::Message(Message {
            subscription: deliver.subscription_id,
            reply: deliver.reply,
            correlation_id: deliver.correlation_id,
            payload: &deliver.payload[deliver.header_bytes as usize..],
            ..Message::default()
        }),
        Frame::DeliverBatch(batch) => Incoming::Batch(batch.subscription_id, batch.messages),
        Frame::Control(Control::Pong(_)) => Incoming::InForce,
        Frame::Control(Control::Ping(_)) => Incoming::Ping,
        Frame::Control(Control::Refusal(refusal)) => Incoming::Refused(refusal.message),
        Frame::Control(Control::Close(close)) => Incoming::Closing(close.message),
        Frame::Control(Control::Welcome(welcome)) => {
            greetings::record_welcome(welcome.server_name, welcome.server_version);
            Incoming::Other
        }
        Frame::Control(_) | Frame::Publish(_) | Frame::PublishBatch(_) => Incoming::Other,
    };
    Ok(Some((incoming, consumed)))
}
