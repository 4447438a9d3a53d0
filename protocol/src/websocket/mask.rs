//! The masking of payloads that clients send.

/// A masking key, rotated so that its first byte applies to the next payload byte.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Mask(pub [u8; 4]);

impl Mask {
    /// Masks or unmasks the next bytes of a payload.
    #[inline]
    pub fn apply(&mut self, bytes: &mut [u8]) {
        let [a, b, c, d] = self.0;
        let key = u64::from_ne_bytes([a, b, c, d, a, b, c, d]);
        let mut words = bytes.chunks_exact_mut(8);
        for word in &mut words {
            let masked = u64::from_ne_bytes((&*word).try_into().expect("chunks of eight bytes"));
            word.copy_from_slice(&(masked ^ key).to_ne_bytes());
        }
        for (byte, key) in words.into_remainder().iter_mut().zip([a, b, c, d, a, b, c]) {
            *byte ^= key;
        }
        self.0.rotate_left(bytes.len() % 4);
    }
}
