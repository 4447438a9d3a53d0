//! Identifies one delivery of a message by a consumer.

/// The numbers of a delivery's reply subject.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    pub deliveries: u64,
    pub sequence: u64,
    pub consumer_seq: u64,
}
