//! Publishes and deliveries in a form that both dialects share. They borrow from the input bytes.

/// How a subject is encoded on the wire. A literal subject has not been validated yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubjectRef<'a> {
    /// The number that this connection assigned to the subject. In a delivery, 0 means the subscription's
    /// pattern.
    Interned(u32),
    Literal(&'a [u8]),
}

impl SubjectRef<'_> {
    /// The length of a literal subject, or 0 for an interned one.
    #[inline]
    pub fn literal_bytes(&self) -> usize {
        match self {
            SubjectRef::Interned(_) => 0,
            SubjectRef::Literal(text) => text.len(),
        }
    }
}

/// The flags byte of a publish or delivery.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Flags(pub u8);

/// The priority lane of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Priority {
    Normal = 0,
    Critical = 1,
    High = 2,
    Low = 3,
    Background = 4,
}

/// How a payload is compressed. The server passes the value on and never decompresses the payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Compression {
    None = 0,
    Lz4 = 1,
    Zstd = 2,
}

impl Flags {
    /// The subject is encoded as a number.
    pub const INTERNED: u8 = 1 << 5;
    /// A reply subject is present.
    pub const REPLY: u8 = 1 << 6;
    /// The payload starts with a header block.
    pub const HEADERS: u8 = 1 << 7;

    pub fn new(priority: Priority, compression: Compression) -> Flags {
        Flags(priority as u8 | (compression as u8) << 3)
    }

    /// Whether the priority and compression bits have defined values.
    #[inline]
    pub fn is_valid(self) -> bool {
        self.0 & 7 <= 4 && self.0 >> 3 & 3 <= 2
    }

    /// The priority. An undefined value reads as normal.
    pub fn priority(self) -> Priority {
        match self.0 & 7 {
            1 => Priority::Critical,
            2 => Priority::High,
            3 => Priority::Low,
            4 => Priority::Background,
            _ => Priority::Normal,
        }
    }

    /// The compression. An undefined value reads as none.
    pub fn compression(self) -> Compression {
        match self.0 >> 3 & 3 {
            1 => Compression::Lz4,
            2 => Compression::Zstd,
            _ => Compression::None,
        }
    }

    #[inline]
    pub fn interned(self) -> bool {
        self.0 & Flags::INTERNED != 0
    }

    #[inline]
    pub fn reply(self) -> bool {
        self.0 & Flags::REPLY != 0
    }

    #[inline]
    pub fn headers(self) -> bool {
        self.0 & Flags::HEADERS != 0
    }

    /// Keeps only the priority and compression, which a delivery inherits from its publish. The encoder sets
    /// the subject, reply and header bits for each frame.
    #[inline]
    pub fn without_layout_bits(self) -> Flags {
        Flags(self.0 & !(Flags::INTERNED | Flags::REPLY | Flags::HEADERS))
    }
}

/// A message published to a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Publish<'a> {
    pub flags: Flags,
    /// The publisher's timestamp in nanoseconds since the Unix epoch, or 0 if it set none.
    pub timestamp_nanos: u64,
    /// An id chosen by the publisher, or 0 if there is none.
    pub correlation_id: u64,
    pub subject: SubjectRef<'a>,
    pub reply: Option<&'a [u8]>,
    /// The length of the [header block](crate::headers) at the start of the payload, or 0 if there is none.
    pub header_bytes: u32,
    pub payload: &'a [u8],
}

/// A message delivered to a subscription. The fields that it shares with [`Publish`] have the same meaning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deliver<'a> {
    pub flags: Flags,
    pub timestamp_nanos: u64,
    pub correlation_id: u64,
    pub subscription_id: u32,
    pub subject: SubjectRef<'a>,
    pub reply: Option<&'a [u8]>,
    /// The length of the [header block](crate::headers) at the start of the payload, or 0 if there is none.
    pub header_bytes: u32,
    pub payload: &'a [u8],
}
