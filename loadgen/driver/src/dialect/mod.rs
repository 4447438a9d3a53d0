//! The wire protocols the generator speaks: one enum, so that the hot loop dispatches without a call.

pub mod greetings;
mod messages;
pub mod mqtt;
pub mod native;
pub mod nats;
pub mod raw;
pub mod redis;
pub(crate) mod wrong_port;

pub use messages::{Incoming, Message, Outgoing, Parsed};

use clap::ValueEnum;
use ringbolt_protocol::native::control::{
    Control, Intern, Ping, Pong, SlowConsumer, Subscribe, encode_control,
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Dialect {
    /// ringbolt's own protocol.
    Native,
    /// The NATS client protocol.
    Nats,
    /// Redis publish/subscribe (RESP2).
    Redis,
    /// MQTT 3.1.1, quality of service 0.
    Mqtt,
    /// MQTT 3.1.1, quality of service 1, with clean sessions.
    #[serde(rename = "mqtt-qos1")]
    MqttQos1,
    /// MQTT 3.1.1, quality of service 1, with persistent sessions, which are deleted after the run.
    #[serde(rename = "mqtt-sessions")]
    MqttSessions,
    /// Length-prefixed frames for the baseline relay (`ringbolt-loadgen limit`).
    Raw,
}

impl Dialect {
    /// By its name, in capitals or not.
    pub fn named(name: &str) -> Option<Dialect> {
        Dialect::from_str(name, true).ok()
    }

    pub fn default_port(self) -> u16 {
        match self {
            Dialect::Native => 7700,
            Dialect::Nats => 4222,
            Dialect::Redis => 6379,
            Dialect::Mqtt | Dialect::MqttQos1 | Dialect::MqttSessions => 1883,
            Dialect::Raw => 7799,
        }
    }

    /// The first bytes of a connection.
    pub fn greet(self, out: &mut Vec<u8>) {
        match self {
            Dialect::Native => encode_control(&Control::Hello(native::HELLO), out),
            Dialect::Nats => nats::greet(out),
            Dialect::Mqtt | Dialect::MqttQos1 => mqtt::greet(false, out),
            Dialect::MqttSessions => mqtt::greet(true, out),
            Dialect::Redis | Dialect::Raw => {}
        }
    }

    /// Announces a subject this connection will publish to, under `number`.
    pub fn introduce(self, number: u32, subject: &str, out: &mut Vec<u8>) {
        if self == Dialect::Native {
            encode_control(&Control::Intern(Intern { correlation_id: 0, id: number, subject }), out);
        }
    }

    pub fn subscribe(self, subscription: u32, pattern: &str, group: Option<&str>, out: &mut Vec<u8>) {
        match self {
            Dialect::Native => {
                let (id, slow_consumer) = (subscription, SlowConsumer::Default);
                let subscribe =
                    Subscribe { correlation_id: 0, id, pattern, queue_group: group, slow_consumer };
                encode_control(&Control::Subscribe(subscribe), out);
            }
            Dialect::Nats => nats::subscribe(subscription, pattern, group, out),
            Dialect::Redis if pattern.contains('*') => redis::command("PSUBSCRIBE", pattern, out),
            Dialect::Redis => redis::command("SUBSCRIBE", pattern, out),
            Dialect::Mqtt => mqtt::subscribe(pattern, 0, out),
            Dialect::MqttQos1 | Dialect::MqttSessions => mqtt::subscribe(pattern, 1, out),
            Dialect::Raw => {}
        }
    }

    /// Asks for an answer once everything before is in force.
    pub fn barrier(self, out: &mut Vec<u8>) {
        match self {
            Dialect::Native => encode_control(&Control::Ping(Ping { correlation_id: 1 }), out),
            Dialect::Nats => out.extend_from_slice(b"PING\r\n"),
            // A PING with an argument is answered in order, subscribed or not.
            Dialect::Redis => redis::command("PING", "in-force", out),
            Dialect::Mqtt | Dialect::MqttQos1 | Dialect::MqttSessions => out.extend(mqtt::PINGREQ),
            Dialect::Raw => {}
        }
    }

    pub fn pong(self, out: &mut Vec<u8>) {
        match self {
            Dialect::Native => encode_control(&Control::Pong(Pong { correlation_id: 0 }), out),
            Dialect::Nats => out.extend_from_slice(b"PONG\r\n"),
            Dialect::Redis | Dialect::Mqtt | Dialect::MqttQos1 | Dialect::MqttSessions | Dialect::Raw => {}
        }
    }

    /// The head of a message; its payload follows, then [`Dialect::finish`].
    #[inline]
    pub fn publish_head(self, message: &Outgoing<'_>, out: &mut Vec<u8>) {
        match self {
            Dialect::Native => native::publish_head(message, out),
            Dialect::Nats => nats::publish_head(message, out),
            Dialect::Redis => redis::publish_head(message, out),
            Dialect::Mqtt => mqtt::publish_head(message, false, out),
            Dialect::MqttQos1 | Dialect::MqttSessions => mqtt::publish_head(message, true, out),
            Dialect::Raw => raw::publish_head(message, out),
        }
    }

    #[inline]
    pub fn finish(self, out: &mut Vec<u8>) {
        if matches!(self, Dialect::Nats | Dialect::Redis) {
            out.extend_from_slice(b"\r\n");
        }
    }

    #[inline]
    pub fn parse(self, input: &[u8]) -> Parsed<'_> {
        match self {
            Dialect::Native => native::parse(input),
            Dialect::Nats => nats::parse(input),
            Dialect::Redis => redis::parse(input),
            Dialect::Mqtt | Dialect::MqttQos1 | Dialect::MqttSessions => mqtt::parse(input),
            Dialect::Raw => raw::parse(input),
        }
    }
}
