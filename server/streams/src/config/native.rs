//! Native stream requests as the bodies of API requests. The engine reads them as they are. JSON is written
//! only for other receivers of the request, such as a subscriber or a nats-server hub.

use super::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use super::stream::{Discard, Retention, Storage, StreamConfig};
use crate::base::json::without_empty;
use crate::base::time::Time;
use ringbolt_protocol::native::streams::{Operation, StreamRequest};
use serde_json::{Value, json};

/// No text starts with this byte.
const MARK: u8 = 0xff;

/// For Replay and Watch, `payload` is the deliver subject, and `memory` keeps the consumer out of the log.
#[derive(Clone, Copy, Debug)]
pub struct NativeBody<'a>(pub StreamRequest<'a>);

fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

impl<'a> NativeBody<'a> {
    pub fn to_bytes(self) -> Vec<u8> {
        [&[MARK], &self.0.to_bytes()[..]].concat()
    }

    pub fn read(body: &'a [u8]) -> Option<Self> {
        StreamRequest::read(body.strip_prefix(&[MARK]).filter(|rest| rest.len() <= 64 << 10)?).map(NativeBody)
    }

    pub fn to_json(self) -> Value {
        match self.0.operation {
            Operation::Create => without_empty(self.stream().to_json(), ""),
            Operation::Fetch => {
                let [batch, max_bytes, expires] = self.limits();
                let (batch, no_wait) = (batch.max(1), expires == 0);
                json!({ "batch": batch, "max_bytes": max_bytes, "expires": expires, "no_wait": no_wait })
            }
            _ => json!({ "stream_name": self.0.stream, "config": self.consumer().to_json() }),
        }
    }

    /// Messages, bytes and nanoseconds.
    pub(crate) fn limits(self) -> [i64; 3] {
        [self.0.messages_max, self.0.bytes_max, self.0.wait_nanos].map(signed)
    }

    pub(crate) fn stream(self) -> Box<StreamConfig> {
        let (request, mut config) = (self.0, Box::<StreamConfig>::default());
        config.name = request.stream.to_owned();
        config.subjects = request.subject.split_ascii_whitespace().map(str::to_owned).collect();
        config.storage = if request.memory { Storage::Memory } else { Storage::File };
        if request.work_queue {
            (config.retention, config.discard) = (Retention::WorkQueue, Discard::New);
        }
        [config.max_msgs, config.max_bytes, config.max_age] = self.limits();
        (config.max_msgs_per_subject, config.allow_direct) = (request.history.into(), true);
        config
    }

    pub(crate) fn consumer(self) -> ConsumerConfig {
        let (request, mut config) = (self.0, ConsumerConfig::default());
        let is_watch = request.operation == Operation::Watch;
        if request.operation == Operation::Consume {
            (config.durable_name, config.ack_policy) = (request.consumer.to_owned(), AckPolicy::Explicit);
            [config.max_ack_pending, _, config.ack_wait] = self.limits();
            config.max_deliver = request.deliveries_max.into();
        } else {
            config.deliver_subject = String::from_utf8_lossy(request.payload).into();
            config.mem_storage = request.memory;
        }
        config.filter_subject =
            if request.subject.is_empty() && is_watch { ">" } else { request.subject }.into();
        config.opt_start_seq = request.sequence;
        config.opt_start_time = (request.unix_nanos > 0).then_some(Time(signed(request.unix_nanos) as u64));
        config.deliver_policy = match (is_watch, request.unix_nanos, request.sequence) {
            (true, ..) => DeliverPolicy::LastPerSubject,
            (_, 1.., _) => DeliverPolicy::ByStartTime,
            (_, _, 1..) => DeliverPolicy::ByStartSequence,
            _ => DeliverPolicy::All,
        };
        config
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::json::parse;

    #[test]
    fn both_encodings_mean_the_same() {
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
                let (bytes, text) = (body.to_bytes(), body.to_json().to_string());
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
