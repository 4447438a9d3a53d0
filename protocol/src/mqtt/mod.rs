//! The server's side of MQTT 3.1, 3.1.1 and 5. Numbers such as 3.3.2-6 name statements of the OASIS MQTT 5
//! standard.
//!
//! - [`decode`], [`encode`], [`properties`]: packets.
//! - [`topic`]: topics and filters as subjects and patterns.
//! - [`message`]: the flags and properties of a message as headers.
//! - [`sparkplug`]: the births and deaths of Sparkplug B.

pub mod decode;
pub mod encode;
pub mod message;
pub mod properties;
pub mod sparkplug;
pub mod topic;
mod wire;

use serde::{Deserialize, Serialize};

const VARINT_MAX: usize = (1 << 28) - 1;
/// The largest packet that the format can express.
pub const PACKET_BYTES_MAX: usize = 5 + VARINT_MAX;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Version {
    V3_1,
    V3_1_1,
    V5,
}

impl Version {
    pub fn name(self) -> &'static str {
        match self {
            Version::V3_1 => "3.1",
            Version::V3_1_1 => "3.1.1",
            Version::V5 => "5.0",
        }
    }
}

/// The quality of service of a message, or the highest that a subscription gets.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub enum Qos {
    #[default]
    AtMostOnce,
    AtLeastOnce,
    ExactlyOnce,
}

impl Qos {
    pub fn of(level: u8) -> Option<Qos> {
        [Qos::AtMostOnce, Qos::AtLeastOnce, Qos::ExactlyOnce].get(usize::from(level)).copied()
    }
}

/// The packets that consist of a packet id and a reason, with their first bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckKind {
    PubAck = 0x40,
    PubRec = 0x50,
    PubRel = 0x62,
    PubComp = 0x70,
}

/// A reason code of version 5.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Reason(pub u8);

impl Reason {
    pub const SUCCESS: Reason = Reason(0x00);
    pub const NO_SUBSCRIPTION: Reason = Reason(0x11);
    pub const UNSPECIFIED: Reason = Reason(0x80);
    pub const MALFORMED: Reason = Reason(0x81);
    pub const PROTOCOL_ERROR: Reason = Reason(0x82);
    pub const IMPLEMENTATION_SPECIFIC: Reason = Reason(0x83);
    pub const UNSUPPORTED_VERSION: Reason = Reason(0x84);
    pub const INVALID_CLIENT_ID: Reason = Reason(0x85);
    pub const BAD_CREDENTIALS: Reason = Reason(0x86);
    pub const NOT_AUTHORIZED: Reason = Reason(0x87);
    pub const UNAVAILABLE: Reason = Reason(0x88);
    pub const BUSY: Reason = Reason(0x89);
    pub const SHUTTING_DOWN: Reason = Reason(0x8b);
    pub const BAD_AUTHENTICATION_METHOD: Reason = Reason(0x8c);
    pub const KEEP_ALIVE_TIMEOUT: Reason = Reason(0x8d);
    pub const TAKEN_OVER: Reason = Reason(0x8e);
    pub const INVALID_FILTER: Reason = Reason(0x8f);
    pub const INVALID_TOPIC: Reason = Reason(0x90);
    pub const ID_NOT_FOUND: Reason = Reason(0x92);
    pub const INVALID_ALIAS: Reason = Reason(0x94);
    pub const TOO_LARGE: Reason = Reason(0x95);
    pub const RATE_TOO_HIGH: Reason = Reason(0x96);
    pub const QUOTA_EXCEEDED: Reason = Reason(0x97);
    pub const ADMINISTRATIVE_ACTION: Reason = Reason(0x98);
    pub const RETAIN_NOT_SUPPORTED: Reason = Reason(0x9a);
    pub const QOS_NOT_SUPPORTED: Reason = Reason(0x9b);
    pub const CONNECTION_RATE_EXCEEDED: Reason = Reason(0x9f);
    pub const MAXIMUM_CONNECT_TIME: Reason = Reason(0xa0);

    pub fn is_failure(self) -> bool {
        self.0 >= Reason::UNSPECIFIED.0
    }
}

/// Why the server refuses a packet or ends a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Violation {
    pub reason: Reason,
    pub text: &'static str,
}

impl Violation {
    pub const fn new(reason: Reason, text: &'static str) -> Violation {
        Violation { reason, text }
    }

    pub const fn malformed(text: &'static str) -> Violation {
        Violation::new(Reason::MALFORMED, text)
    }

    pub const fn protocol(text: &'static str) -> Violation {
        Violation::new(Reason::PROTOCOL_ERROR, text)
    }

    /// Fails with this violation if `is_violated`.
    #[inline]
    pub fn when(self, is_violated: bool) -> Result<(), Violation> {
        if is_violated { Err(self) } else { Ok(()) }
    }
}

/// The options of a subscription. Stored sessions contain them, so the fields keep their order.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct SubscriptionOptions {
    pub qos: Qos,
    /// The client does not receive its own messages.
    pub no_local: bool,
    pub retain_as_published: bool,
    /// The subscription identifier, or 0.
    pub identifier: u32,
}
