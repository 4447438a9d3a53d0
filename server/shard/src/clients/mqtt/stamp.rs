//! Tells which login of which device has retained a message, so that regions agree on the state of a device
//! that moves between them. A stamp takes the place of the publisher, which a retained message does not need.

/// The highest bits tell a stamp from the hash that version 0.3.0 has stored.
const TAG: u64 = 0x1a5b << 51;
const TAG_MASK: u64 = u64::MAX << 51;
const COPY: u64 = 1 << 50;
const WILL: u64 = 1 << 49;
/// The message has the topic of its publisher's retained will.
const STATE: u64 = 1 << 48;
const DEVICE_MASK: u64 = 0xffff << 32;
/// The lowest 32 bits hold the time of the login, in units of 134 ms.
const TIME_SHIFT: u32 = 27;

/// A state is compared again if the retained message has changed before its write. The last write has no such
/// condition, because many devices may share a topic.
pub(super) const COMPARISONS_MAX: u8 = 3;

#[derive(Clone, Copy, Debug)]
pub(super) struct Stamp(pub u64);

impl Stamp {
    /// `device` is the hash of a client id, and `token` that of its login's claim.
    pub fn new(device: u64, token: u64) -> Stamp {
        Stamp(TAG | device & DEVICE_MASK | u64::from((token >> TIME_SHIFT) as u32))
    }

    pub fn read(publisher: u64) -> Option<Stamp> {
        (publisher & TAG_MASK == TAG).then_some(Stamp(publisher))
    }

    pub fn for_state(self) -> Stamp {
        Stamp(self.0 | STATE)
    }

    pub fn for_will(self) -> Stamp {
        Stamp(self.0 | STATE | WILL)
    }

    pub fn for_copy(self) -> Stamp {
        Stamp(self.0 | COPY)
    }

    pub fn is_will(self) -> bool {
        self.0 & WILL != 0
    }

    pub fn is_copied_state(self) -> bool {
        self.0 & (COPY | STATE) == COPY | STATE
    }

    pub fn is_copy(self) -> bool {
        self.0 & COPY != 0
    }

    /// Whether `other` is from a later login of the same device.
    pub fn is_outdated_by(self, other: Stamp) -> bool {
        let is_same_device = (self.0 ^ other.0) & DEVICE_MASK == 0;
        let is_earlier = other.0.wrapping_sub(self.0) as i32 > 0;
        is_same_device && is_earlier
    }
}
