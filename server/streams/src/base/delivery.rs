//! Identifies one delivery of a message by a consumer.

/// The numbers in a delivery's `$JS.ACK` reply subject.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    /// How often the message has been delivered, counting this delivery.
    pub deliveries: u64,
    /// The message's sequence in the stream.
    pub sequence: u64,
    pub consumer_seq: u64,
}
