//! Copies of what the engine sends for the requests of MQTT clients.

use crate::bus::mqtt::store_requests::StoredDelivery;
use crate::clients::mqtt::after_jump;
use ringbolt_protocol::{decimal, headers};
use ringbolt_streams::mqtt_protocol::{JUMPED, QUEUED};
use ringbolt_streams::{Content, Outgoing};

#[derive(Debug)]
pub enum StoreOutput {
    PubAck(u64),
    /// `size` is what the message takes of its pull's limit.
    Delivery {
        delivery: StoredDelivery,
        delivery_number: u64,
        pending: u64,
        is_repeated: bool,
        time: u64,
        size: usize,
    },
    /// The result of a read, and the sequence of the previous one of its page.
    Stored {
        delivery: StoredDelivery,
        previous: u64,
    },
    /// The response to an API call, or a status message with its headers.
    Status {
        status: u16,
        error: u16,
        description: Box<str>,
        block: Vec<u8>,
        body: Vec<u8>,
    },
    NoResponders,
}

impl StoreOutput {
    pub fn of(message: Outgoing<'_>, content: Content<'_>) -> StoreOutput {
        let (block, body) = message.whole.split_at(message.header_bytes);
        // All prefixes of the stream's subjects have one length.
        let delivery = |sequence, subject: &str| StoredDelivery {
            sequence,
            subject: subject.get(QUEUED.len()..).unwrap_or_default().into(),
            deliveries: 0,
            bytes: match number(block, JUMPED) {
                0 => body.to_vec(),
                nanos => after_jump(subject, body, nanos / 1_000_000).unwrap_or_else(|| body.to_vec()),
            },
        };
        match content {
            Content::PubAck { sequence, .. } => StoreOutput::PubAck(sequence),
            Content::Delivery(info) => StoreOutput::Delivery {
                delivery: StoredDelivery {
                    deliveries: info.deliveries,
                    ..delivery(info.sequence, message.shown)
                },
                delivery_number: info.consumer_sequence,
                pending: info.pending,
                is_repeated: info.deliveries > 1,
                time: info.unix_nanos,
                size: message.shown.len() + message.reply.len() + message.whole.len(),
            },
            Content::Stored { subject, sequence, .. } => StoreOutput::Stored {
                delivery: delivery(sequence, subject),
                previous: number(block, "Nats-Last-Sequence"),
            },
            Content::Response(response) => StoreOutput::Status {
                status: response.status,
                error: response.error,
                description: response.description.into(),
                block: block.to_vec(),
                body: body.to_vec(),
            },
            _ => StoreOutput::NoResponders,
        }
    }

    pub fn status(&self) -> u16 {
        if let StoreOutput::Status { status, .. } = self { *status } else { 0 }
    }

    /// The number in a header of a status message, or 0.
    pub fn number(&self, name: &str) -> u64 {
        if let StoreOutput::Status { block, .. } = self { number(block, name) } else { 0 }
    }
}

fn number(block: &[u8], name: &str) -> u64 {
    headers::find(block, name).and_then(|text| decimal::parse(text, 19)).unwrap_or(0)
}
