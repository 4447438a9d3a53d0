//! Encryption at rest. Each volume has a random data key, which its root stores under the operator's key.
//!
//! A flush, a state frame, a page or a block of bodies is encrypted under a key of its own, derived from the
//! data key, a random session id and a counter. No key is used twice, even by two copies of one store.

use aws_lc_rs::aead::{AES_256_GCM, Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::{hkdf, hmac, pbkdf2};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};

const SESSION_BYTES: usize = 16;
/// The length of the id from which a key is derived: the cipher, the session id and the counter.
const ID_BYTES: usize = 1 + SESSION_BYTES + 8;
/// The bytes that encryption appends: the authentication tag and the id.
pub const TRAILER_BYTES: usize = 16 + ID_BYTES;
/// PBKDF2 iterations, which slow down the guessing of a passphrase. The number is part of the format.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(100_000).unwrap();

/// The cipher for new data. Stored data records the cipher that it was encrypted with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Cipher {
    /// AES-256-GCM.
    #[default]
    Aes = 0,
    /// ChaCha20-Poly1305.
    ChaCha = 1,
}

/// The operator's keys for a store.
#[derive(Clone, Default)]
pub struct Keys {
    pub current: Vec<u8>,
    /// Tried for volumes that `current` does not open. Those volumes are then switched to `current`.
    pub previous: Option<Vec<u8>>,
    pub cipher: Cipher,
}

impl std::fmt::Debug for Keys {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Keys").field("cipher", &self.cipher).finish_non_exhaustive()
    }
}

/// The encryption state that is stored in the root of an encrypted volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Encryption {
    /// The last epoch and the last checkpoint before encryption was turned on.
    pub plain_epoch: u64,
    pub plain_checkpoint: u64,
    /// The volume's data key, encrypted under the operator's key.
    wrapped_key: Vec<u8>,
}

impl Encryption {
    /// For a volume that is encrypted after this epoch and checkpoint. [`Keyring::create`] adds the key.
    pub fn after(plain_epoch: u64, plain_checkpoint: u64) -> Encryption {
        Encryption { plain_epoch, plain_checkpoint, wrapped_key: Vec::new() }
    }

    /// The associated data that is authenticated with the wrapped key.
    fn context(&self) -> Vec<u8> {
        [self.plain_epoch, self.plain_checkpoint].map(u64::to_le_bytes).concat()
    }
}

/// Encrypts and decrypts with single-use keys that are derived from one key.
#[derive(Debug)]
pub struct Encryptor {
    key: hkdf::Prk,
    cipher: Cipher,
    session: [u8; SESSION_BYTES],
    counter: AtomicU64,
}

impl Encryptor {
    pub fn new(key: &[u8], cipher: Cipher, session: [u8; SESSION_BYTES]) -> Encryptor {
        Encryptor {
            key: hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, key),
            cipher,
            session,
            counter: 0.into(),
        }
    }

    /// Returns `None` if the id names an unknown cipher. The nonce is zero because each key is used once.
    fn derive(&self, id: &[u8; ID_BYTES], position: u64) -> Option<(LessSafeKey, Nonce)> {
        let algorithm = *[&AES_256_GCM, &CHACHA20_POLY1305].get(usize::from(id[0]))?;
        let key = UnboundKey::from(self.key.expand(&[id, &position.to_le_bytes()], algorithm).ok()?);
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12])))
    }

    /// Encrypts the bytes from `start` on. They decrypt only with the same `position` and `context`.
    pub fn encrypt(&self, bytes: &mut Vec<u8>, start: usize, position: u64, context: &[u8]) {
        let mut id = [self.cipher as u8; ID_BYTES];
        id[1..=SESSION_BYTES].copy_from_slice(&self.session);
        id[1 + SESSION_BYTES..].copy_from_slice(&self.counter.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let (key, nonce) = self.derive(&id, position).expect("the cipher is known");
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(context), &mut bytes[start..]);
        bytes.extend_from_slice(tag.expect("the length is within the cipher's limit").as_ref());
        bytes.extend_from_slice(&id);
    }

    /// Returns `None` if the key is wrong, or the bytes were changed or moved.
    pub fn decrypt(&self, bytes: &[u8], position: u64, context: &[u8]) -> Option<Vec<u8>> {
        let (sealed, id) = bytes.split_last_chunk()?;
        let (key, nonce) = self.derive(id, position)?;
        let mut plain = sealed.to_vec();
        let length = key.open_in_place(nonce, Aad::from(context), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

/// The operator's keys, prepared for one start of one store.
pub struct Keyring {
    /// These wrap and unwrap data keys, one per operator's key. The current key comes first.
    wrappers: Vec<Encryptor>,
    entropy: hmac::Key,
}

/// Derives random bytes from the entropy of this start. The same `purpose` gives the same bytes.
fn random_bytes<const N: usize>(entropy: &hmac::Key, purpose: &str) -> [u8; N] {
    *hmac::sign(entropy, purpose.as_bytes()).as_ref().first_chunk().expect("a digest has 32 bytes")
}

/// Derives a key from one of the operator's, which may be a passphrase.
pub fn stretch(secret: &[u8], salt: &[u8]) -> [u8; 32] {
    let mut key = [0; 32];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, salt, secret, &mut key);
    key
}

impl Keyring {
    pub fn new(keys: &Keys, store: u64, entropy: [u8; 32]) -> Keyring {
        let entropy = hmac::Key::new(hmac::HMAC_SHA256, &entropy);
        let wrapper = |secret: &Vec<u8>| {
            let key = stretch(secret, &[*b"ringbolt", store.to_le_bytes()].concat());
            Encryptor::new(&key, keys.cipher, random_bytes(&entropy, "session"))
        };
        Keyring {
            wrappers: [&keys.current].into_iter().chain(&keys.previous).map(wrapper).collect(),
            entropy,
        }
    }

    /// Generates a volume's data key and stores it wrapped.
    pub fn create(&self, volume: u16, mut stored: Encryption) -> Encryption {
        self.wrap(volume, &mut stored, &random_bytes::<32>(&self.entropy, &format!("key {volume}")));
        stored
    }

    fn wrap(&self, volume: u16, stored: &mut Encryption, key: &[u8]) {
        let mut wrapped = key.to_vec();
        self.wrappers[0].encrypt(&mut wrapped, 0, volume.into(), &stored.context());
        stored.wrapped_key = wrapped;
    }

    /// Unwraps a volume's data key, or returns `None` if no key fits. With `should_rotate`, the data key is
    /// wrapped again under the current key.
    pub fn unlock(&self, volume: u16, stored: &mut Encryption, should_rotate: bool) -> Option<Encryptor> {
        let unwrap =
            |wrapper: &Encryptor| wrapper.decrypt(&stored.wrapped_key, volume.into(), &stored.context());
        let key = self.wrappers.iter().find_map(unwrap)?;
        if should_rotate {
            self.wrap(volume, stored, &key);
        }
        Some(Encryptor::new(&key, self.wrappers[0].cipher, self.wrappers[0].session))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn no_keystream_repeats_and_every_change_is_detected() {
        let mut keystreams = BTreeSet::new();
        let reader = Encryptor::new(&[7; 32], Cipher::Aes, [9; 16]);
        for (cipher, session) in [(Cipher::Aes, 1), (Cipher::Aes, 2), (Cipher::ChaCha, 1)] {
            let writer = Encryptor::new(&[7; 32], cipher, [session; 16]);
            for flipped in 0..16 + TRAILER_BYTES {
                let mut bytes = vec![0; 16];
                writer.encrypt(&mut bytes, 0, 5, b"head");
                assert!(keystreams.insert(bytes[..16].to_vec()));
                assert_eq!(reader.decrypt(&bytes, 5, b"head"), Some(vec![0; 16]));
                assert_eq!(reader.decrypt(&bytes, 6, b"head").or(reader.decrypt(&bytes, 5, b"")), None);
                assert_eq!(reader.decrypt(&bytes[flipped + 1..], 5, b"head"), None);
                bytes[flipped] ^= 1;
                assert_eq!(reader.decrypt(&bytes, 5, b"head"), None);
            }
        }
    }
}
