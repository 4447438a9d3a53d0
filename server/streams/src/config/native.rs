//! Stream requests of the native protocol as the bodies of API requests. The engine reads their binary form
//! directly. JSON is written only for other receivers of the request, such as a subscriber or a nats-server
//! hub.

use super::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use super::stream::{Discard, Retention, Storage, StreamConfig};
use crate::base::json::without_empty;
use crate::base::time::Time;
use ringbolt_protocol::native::streams::{Operation, StreamRequest};
use serde_json::{Value, json};

/// The first byte of a native body. It cannot occur in UTF-8, so no JSON body starts with it.
const MARK: u8 = 0xff;

/// A native stream request as the body of an API request. For `Replay` and `Watch`, `payload` is the deliver
/// subject, and `memory` keeps the consumer out of the log.
#[derive(Clone, Copy, Debug)]
pub struct NativeBody<'a>(pub StreamRequest<'a>);

/// Converts to `i64`, saturating.
fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

impl<'a> NativeBody<'a> {
    pub fn to_bytes(self) -> Vec<u8> {
        [&[MARK], &self.0.to_bytes()[..]].concat()
    }

    /// Returns `None` if the body is not a valid native request of at most 64 KiB.
    pub fn read(body: &'a [u8]) -> Option<Self> {
        StreamRequest::read(body.strip_prefix(&[MARK]).filter(|rest| rest.len() <= 64 << 10)?).map(NativeBody)
    }

    /// Returns the equivalent body for the JetStream API.
    pub fn to_json(self) -> Value {
        match self.0.operation {
            Operation::Create => without_empty(self.stream().to_json(), ""),
            Operation::Fetch => {
                let [batch, max_bytes, expires] = self.limits();
                let batch = batch.max(1);
                let no_wait = expires == 0;
                json!({ "batch": batch, "max_bytes": max_bytes, "expires": expires, "no_wait": no_wait })
            }
            _ => json!({ "stream_name": self.0.stream, "config": self.consumer().to_json() }),
        }
    }

    /// Returns the request's message limit, byte limit and wait in nanoseconds.
    pub(crate) fn limits(self) -> [i64; 3] {
        [self.0.messages_max, self.0.bytes_max, self.0.wait_nanos].map(signed)
    }

    pub(crate) fn stream(self) -> Box<StreamConfig> {
        let NativeBody(request) = self;
        let mut config = Box::<StreamConfig>::default();
        config.name = request.stream.to_owned();
        config.subjects = request.subject.split_ascii_whitespace().map(str::to_owned).collect();
        config.storage = if request.memory { Storage::Memory } else { Storage::File };
        if request.work_queue {
            config.retention = Retention::WorkQueue;
            config.discard = Discard::New;
        }
        config.max_msgs = signed(request.messages_max);
        config.max_bytes = signed(request.bytes_max);
        config.max_age = signed(request.wait_nanos);
        config.max_msgs_per_subject = request.history.into();
        config.allow_direct = true;
        config
    }

    pub(crate) fn consumer(self) -> ConsumerConfig {
        let NativeBody(request) = self;
        let mut config = ConsumerConfig::default();
        let is_watch = request.operation == Operation::Watch;
        if request.operation == Operation::Consume {
            config.durable_name = request.consumer.to_owned();
            config.ack_policy = AckPolicy::Explicit;
            config.max_ack_pending = signed(request.messages_max);
            config.ack_wait = signed(request.wait_nanos);
            config.max_deliver = request.deliveries_max.into();
        } else {
            config.deliver_subject = String::from_utf8_lossy(request.payload).into();
            config.mem_storage = request.memory;
        }
        config.filter_subject =
            if request.subject.is_empty() && is_watch { ">" } else { request.subject }.into();
        config.opt_start_seq = request.sequence;
        config.opt_start_time = (request.unix_nanos > 0).then_some(Time(signed(request.unix_nanos) as u64));
        config.deliver_policy = if is_watch {
            DeliverPolicy::LastPerSubject
        } else if request.unix_nanos > 0 {
            DeliverPolicy::ByStartTime
        } else if request.sequence > 0 {
            DeliverPolicy::ByStartSequence
        } else {
            DeliverPolicy::All
        };
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::json::parse;

    #[test]
    fn native_and_json_bodies_give_the_same_configuration() {
        for operation in [Operation::Create, Operation::Consume, Operation::Replay, Operation::Watch] {
            for number in [0, 7, u64::MAX] {
                let body = NativeBody(StreamRequest {
                    operation,
                    stream: "S",
                    consumer: "C",
                    subject: "a.*",
                    payload: b"inbox",
                    sequence: number,
                    unix_nanos: number,
                    wait_nanos: number,
                    messages_max: number,
                    memory: number == 7,
                    work_queue: number == 7,
                    ..StreamRequest::default()
                });
                let bytes = body.to_bytes();
                let text = body.to_json().to_string();
                let read = NativeBody::read(&bytes).expect("a native body");
                if operation == Operation::Create {
                    assert_eq!(parse(text.as_bytes(), true), Ok(read.stream()));
                } else {
                    assert_eq!(
                        parse(body.to_json()["config"].to_string().as_bytes(), true),
                        Ok(read.consumer())
                    );
                }
            }
        }
    }
}
