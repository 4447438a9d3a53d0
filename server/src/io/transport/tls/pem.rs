//! Reads the certificates, keys or revocation lists of a PEM file. rustls decodes one block at a time, so
//! that an error names the block's line.

use ringbolt_protocol::text_file::{PemBlock, pem_blocks};
use rustls::pki_types::pem::PemObject;
use std::path::Path;
use zeroize::Zeroizing;

/// What a file is read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Certificate,
    PrivateKey,
    RevocationList,
}

impl Kind {
    pub fn of(block: &PemBlock) -> Option<Kind> {
        match block.label.as_str() {
            "CERTIFICATE" => Some(Kind::Certificate),
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Some(Kind::PrivateKey),
            "X509 CRL" => Some(Kind::RevocationList),
            _ => None,
        }
    }
}

fn is_encrypted(block: &PemBlock) -> bool {
    block.label.starts_with("ENCRYPTED") || block.text.contains(",ENCRYPTED")
}

/// Decodes all blocks of one kind. There must be at least one, and each must pass `is_intact`.
pub(super) fn read<T: PemObject>(
    path: &Path,
    kind: Kind,
    is_intact: impl Fn(&T) -> bool,
) -> Result<Vec<T>, String> {
    let blocks = blocks(path)?;
    let decode = |PemBlock { label, line, text }: &PemBlock| {
        let damaged = || format!("the {label} block at line {line} is damaged: copy the file again");
        T::from_pem_slice(text.as_bytes()).ok().filter(&is_intact).ok_or_else(damaged)
    };
    let wanted = blocks.iter().filter(|block| Kind::of(block) == Some(kind) && !is_encrypted(block));
    let found: Vec<T> = wanted.map(decode).collect::<Result<_, _>>()?;
    let label = match kind {
        _ if !found.is_empty() => return Ok(found),
        Kind::PrivateKey if blocks.iter().any(is_encrypted) => {
            return Err("the private key is encrypted: decrypt it with `openssl pkey`".to_owned());
        }
        Kind::PrivateKey => "PRIVATE KEY",
        Kind::Certificate => "CERTIFICATE",
        Kind::RevocationList => "X509 CRL",
    };
    let instead = blocks.first().map_or("no PEM block", |block| &block.label);
    Err(format!("expected a PEM {label} block, found {instead}: check the path, or convert the file"))
}

pub(super) fn blocks(path: &Path) -> Result<Vec<PemBlock>, String> {
    pem_blocks(&Zeroizing::new(std::fs::read(path).map_err(|error| error.to_string())?))
}
