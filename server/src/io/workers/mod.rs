//! Thread pools for cryptography that would delay a shard.

pub mod credentials;
pub mod dialler;
pub mod discovery;
pub mod handshake_pool;
pub mod sizes;
pub mod verification_pool;
