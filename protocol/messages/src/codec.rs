//! The envelope that gives a payload compression, a checksum and an optional signature.

use crate::compression::Compression;
use crate::error::{Error, invalid};
use crate::message::Message;
use nkeys::{KeyPair, KeyPairType};
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The first byte is odd and cannot start UTF-8 text, so it starts neither a FlatBuffer nor JSON.
const MAGIC: &[u8] = b"\x89RB";
const VERSION: u8 = 1;
/// The checksum and the signature cover the envelope from this offset on.
const COVERED_FROM: usize = 8;
const HEADER_BYTES: usize = 16;
const KEY_BYTES: usize = 56;
const SIGNATURE_BYTES: usize = 64;
const MESSAGE_DOMAIN: &[u8] = b"ringbolt-envelope-1";
/// A receiver signs its answer to anyone's offer, so that signature must not be valid for a message.
const TRANSFER_DOMAIN: &[u8] = b"ringbolt-transfer-1";

/// Encodes and decodes payloads. It holds only settings and keys, so threads can share it.
#[derive(Clone)]
pub struct Codec {
    compression: Option<Compression>,
    pub(crate) bytes_max: u32,
    signer: Option<Arc<KeyPair>>,
    trusted: BTreeMap<String, Arc<KeyPair>>,
    /// The start of the signed bytes.
    domain: &'static [u8],
}

/// The checked content of an envelope.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Opened<'a> {
    /// Borrowed from the payload unless it was compressed.
    pub data: Cow<'a, [u8]>,
    pub compression: Compression,
    /// The verified public key. It is `None` if the codec trusts no keys, and so verifies nothing.
    pub signer: Option<String>,
}

impl Default for Codec {
    fn default() -> Self {
        Self::new()
    }
}

impl Codec {
    /// The most bytes that an envelope adds to its data.
    pub const OVERHEAD_BYTES_MAX: usize = HEADER_BYTES + KEY_BYTES + SIGNATURE_BYTES;

    /// A codec with automatic compression, a limit of 64 MiB and no signatures.
    pub fn new() -> Self {
        Self {
            compression: None,
            bytes_max: 64 << 20,
            signer: None,
            trusted: BTreeMap::new(),
            domain: MESSAGE_DOMAIN,
        }
    }

    pub(crate) fn for_transfers(self) -> Self {
        Self { domain: TRANSFER_DOMAIN, ..self }
    }

    /// Uses one method instead of [`Compression::choose`]. Data that does not shrink stays uncompressed.
    pub fn compression(self, method: Compression) -> Self {
        Self { compression: Some(method), ..self }
    }

    /// Limits the uncompressed size of a payload, in both directions.
    pub fn bytes_max(self, bytes_max: u32) -> Self {
        Self { bytes_max, ..self }
    }

    /// Signs every payload with an Ed25519 key, given as an NKey seed (`SU…`).
    ///
    /// ```
    /// use ringbolt_messages::{Codec, Error};
    ///
    /// fn check(seed: &str, public_key: &str) -> Result<(), Error> {
    ///     let (planner, worker) = (Codec::new().sign_with(seed)?, Codec::new().trust(public_key)?);
    ///     let payload = planner.seal("tasks", b"resize")?;
    ///     assert_eq!(worker.open("tasks", &payload)?.signer.as_deref(), Some(public_key));
    ///     assert_eq!(worker.open("other", &payload), Err(Error::Signature));
    ///     Ok(())
    /// }
    /// ```
    pub fn sign_with(self, seed: &str) -> Result<Self, Error> {
        let key = parse_key(seed, KeyPair::from_seed).ok_or(Error::Key("expected an NKey seed (SU…)"))?;
        Ok(Self { signer: Some(key), ..self })
    }

    /// Adds a trusted public NKey (`U…`). The codec then rejects all that no trusted key has signed.
    pub fn trust(mut self, public_key: &str) -> Result<Self, Error> {
        let key = parse_key(public_key, KeyPair::from_public_key);
        let key = key.ok_or(Error::Key("expected a public NKey (U…)"))?;
        self.trusted.insert(key.public_key(), key);
        Ok(self)
    }

    /// The key that receivers of this codec's signed payloads must trust.
    pub fn public_key(&self) -> Option<String> {
        self.signer.as_ref().map(|key| key.public_key())
    }

    /// The payload for publishing `message` to `subject`: a FlatBuffer in an envelope.
    pub fn encode(&self, subject: &str, message: &Message) -> Result<Vec<u8>, Error> {
        self.seal(subject, &message.to_flatbuffer()?)
    }

    /// Decodes a FlatBuffer or JSON. The envelope is optional unless the codec trusts keys.
    pub fn decode(&self, subject: &str, payload: &[u8]) -> Result<Message, Error> {
        if payload.starts_with(MAGIC) {
            return Message::from_bytes(&self.open(subject, payload)?.data);
        }
        self.verify(subject, payload, false)?;
        Error::check_size(payload.len() as u64, self.bytes_max.into())?;
        Message::from_bytes(payload)
    }

    /// Puts any bytes into an envelope. A signature is valid only for `subject`.
    pub fn seal(&self, subject: &str, data: &[u8]) -> Result<Vec<u8>, Error> {
        Error::check_size(data.len() as u64, self.bytes_max.into())?;
        let (method, body) = self.compression.unwrap_or_else(|| Compression::choose(data)).compress(data);
        let mut out = Vec::with_capacity(body.len() + Self::OVERHEAD_BYTES_MAX);
        out.extend(MAGIC);
        out.extend([VERSION, 0, 0, 0, 0, method as u8, self.signer.is_some().into(), 0, 0]);
        out.extend((data.len() as u32).to_le_bytes());
        out.extend_from_slice(&body);
        if let Some(key) = &self.signer {
            out.extend(key.public_key().bytes());
            out.extend(
                key.sign(&statement(self.domain, subject, &out)).expect("a key made from a seed can sign"),
            );
        }
        let checksum = crc32c::crc32c(&out[COVERED_FROM..]);
        out[4..COVERED_FROM].copy_from_slice(&checksum.to_le_bytes());
        Ok(out)
    }

    /// Checks an envelope's checksum, size and signature, and only then decompresses it.
    pub fn open<'a>(&self, subject: &str, payload: &'a [u8]) -> Result<Opened<'a>, Error> {
        if payload.len() < HEADER_BYTES || !payload.starts_with(MAGIC) {
            return Err(invalid("the payload has no envelope"));
        }
        if payload[3] != VERSION {
            return Err(invalid(format!("unknown envelope version {}", payload[3])));
        }
        let word = |at: usize| u32::from_le_bytes(payload[at..at + 4].try_into().expect("four bytes"));
        if word(4) != crc32c::crc32c(&payload[COVERED_FROM..]) {
            return Err(Error::Checksum);
        }
        let (compression, size) = (Compression::from_number(payload[8])?, word(12));
        let trailer_bytes = match payload[9..12] {
            [0, 0, 0] => 0,
            [1, 0, 0] => KEY_BYTES + SIGNATURE_BYTES,
            _ => return Err(invalid("unknown envelope flags")),
        };
        let body = payload.get(HEADER_BYTES..payload.len().saturating_sub(trailer_bytes));
        let body = body.ok_or_else(|| invalid("the signature is truncated"))?;
        Error::check_size(size.into(), self.bytes_max.into())?;
        let signer = self.verify(subject, payload, trailer_bytes > 0)?;
        Ok(Opened { data: compression.decompress(body, size as usize)?, compression, signer })
    }

    fn verify(&self, subject: &str, payload: &[u8], is_signed: bool) -> Result<Option<String>, Error> {
        if self.trusted.is_empty() {
            return Ok(None);
        }
        if !is_signed {
            return Err(Error::Unsigned);
        }
        let (signed, signature) = payload.split_at(payload.len() - SIGNATURE_BYTES);
        let signer = String::from_utf8_lossy(&signed[signed.len() - KEY_BYTES..]).into_owned();
        let Some(key) = self.trusted.get(&signer) else { return Err(Error::UntrustedSigner(signer)) };
        key.verify(&statement(self.domain, subject, signed), signature).or(Err(Error::Signature))?;
        Ok(Some(signer))
    }
}

/// Ignores white space around the key. The library's error is dropped because it may quote a secret.
fn parse_key<E>(text: &str, parse: fn(&str) -> Result<KeyPair, E>) -> Option<Arc<KeyPair>> {
    let text = text.trim();
    let key = (text.len() >= KEY_BYTES).then(|| parse(text).ok())??;
    (key.key_pair_type() != KeyPairType::Curve).then(|| Arc::new(key))
}

/// The bytes to sign for an envelope that is complete up to its signature.
fn statement(domain: &[u8], subject: &str, envelope: &[u8]) -> Vec<u8> {
    let digest = Sha256::new()
        .chain_update((subject.len() as u64).to_le_bytes())
        .chain_update(subject)
        .chain_update(&envelope[COVERED_FROM..]);
    [domain, &digest.finalize()].concat()
}
