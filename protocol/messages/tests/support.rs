//! Fixtures, keys and sample data.

use nkeys::{KeyPair, KeyPairType};
use ringbolt_messages::Codec;

pub fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/tests/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))).expect("a fixture")
}

pub fn key(number: u8) -> KeyPair {
    KeyPair::new_from_raw(KeyPairType::User, [number; 32]).unwrap()
}

/// A codec that signs with one key and trusts another.
pub fn signing(own: u8, trusted: u8) -> Codec {
    Codec::new().sign_with(&key(own).seed().unwrap()).unwrap().trust(&key(trusted).public_key()).unwrap()
}

pub fn noise(size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    fastrand::Rng::with_seed(1).fill(&mut bytes);
    bytes
}

/// Makes the checksum of a changed envelope valid again.
pub fn with_checksum(mut envelope: Vec<u8>) -> Vec<u8> {
    if let Some((head, covered)) = envelope.split_at_mut_checked(8) {
        head[4..].copy_from_slice(&crc32c::crc32c(covered).to_le_bytes());
    }
    envelope
}
