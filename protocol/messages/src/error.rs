//! Why a payload could not be encoded or decoded.

use std::fmt;

/// Why a payload could not be encoded or decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// The bytes or the message break the format.
    Invalid(String),
    /// The uncompressed size is above the limit.
    TooLarge { bytes: u64, bytes_max: u64 },
    /// The payload was damaged or truncated.
    Checksum,
    /// The codec trusts keys, and the payload has no signature.
    Unsigned,
    /// The payload names this signer, which the codec does not trust.
    UntrustedSigner(String),
    /// The payload was changed, or was signed for another subject.
    Signature,
    /// A seed or public key is unusable.
    Key(&'static str),
}

impl Error {
    pub(crate) fn check_size(bytes: u64, bytes_max: u64) -> Result<(), Self> {
        if bytes > bytes_max { Err(Self::TooLarge { bytes, bytes_max }) } else { Ok(()) }
    }
}

pub(crate) fn invalid(reason: impl fmt::Display) -> Error {
    Error::Invalid(reason.to_string())
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(reason) => write!(out, "invalid message: {reason}"),
            Self::TooLarge { bytes, bytes_max } => {
                write!(out, "{bytes} bytes exceed the limit of {bytes_max}")
            }
            Self::Checksum => write!(out, "the payload does not match its checksum"),
            Self::Unsigned => write!(out, "the payload is not signed"),
            Self::UntrustedSigner(key) => write!(out, "the signer {key:?} is not trusted"),
            Self::Signature => write!(out, "the signature does not match the payload and subject"),
            Self::Key(reason) => write!(out, "invalid key: {reason}"),
        }
    }
}

impl std::error::Error for Error {}
