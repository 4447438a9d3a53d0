//! Splits a PEM file into blocks. rustls decodes each one; given the whole file, it would silently skip
//! blocks that are indented, truncated or joined without a newline.

use crate::config::text;
use rustls::pki_types::pem::PemObject;
use std::path::Path;
use zeroize::Zeroizing;

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";

/// What a file is read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Certificate,
    PrivateKey,
    RevocationList,
}

pub(super) struct Block {
    pub label: String,
    pub line: usize,
    body: Zeroizing<String>,
}

impl Block {
    pub fn kind(&self) -> Option<Kind> {
        match self.label.as_str() {
            "CERTIFICATE" => Some(Kind::Certificate),
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Some(Kind::PrivateKey),
            "X509 CRL" => Some(Kind::RevocationList),
            _ => None,
        }
    }

    fn is_encrypted(&self) -> bool {
        self.label.starts_with("ENCRYPTED") || self.body.contains(",ENCRYPTED")
    }

    fn decode<T: PemObject>(&self) -> Option<T> {
        let parts = [BEGIN, &self.label, "-----\n", &self.body, "\n-----END ", &self.label, DASHES];
        T::from_pem_slice(Zeroizing::new(parts.concat()).as_bytes()).ok()
    }
}

/// Decodes all blocks of one kind. There must be at least one, and each must pass `is_intact`.
pub(super) fn read<T: PemObject>(
    path: &Path,
    kind: Kind,
    is_intact: impl Fn(&T) -> bool,
) -> Result<Vec<T>, String> {
    let blocks = blocks(path)?;
    let decode = |block: &Block| {
        let Block { label, line, .. } = block;
        let damaged = || format!("the {label} block at line {line} is damaged: copy the file again");
        block.decode().filter(&is_intact).ok_or_else(damaged)
    };
    let wanted = blocks.iter().filter(|block| block.kind() == Some(kind) && !block.is_encrypted());
    let found: Vec<T> = wanted.map(decode).collect::<Result<_, _>>()?;
    let label = match kind {
        _ if !found.is_empty() => return Ok(found),
        Kind::PrivateKey if blocks.iter().any(Block::is_encrypted) => {
            return Err("the private key is encrypted: decrypt it with `openssl pkey`".to_owned());
        }
        Kind::PrivateKey => "PRIVATE KEY",
        Kind::Certificate => "CERTIFICATE",
        Kind::RevocationList => "X509 CRL",
    };
    let instead = blocks.first().map_or("no PEM block", |block| &block.label);
    Err(format!("expected a PEM {label} block, found {instead}: check the path, or convert the file"))
}

/// All blocks of a file. Text between blocks and lines that start with `#` are comments.
pub(super) fn blocks(path: &Path) -> Result<Vec<Block>, String> {
    if std::fs::read(path).is_ok_and(|bytes| matches!(Zeroizing::new(bytes)[..], [0x30, 0x81..=0x83, ..])) {
        return Err("the file is binary (DER or PKCS #12): convert it to PEM with openssl".to_owned());
    }
    let file = Zeroizing::new(text::read_lossy(path).map_err(|error| error.to_string())?);
    let lines = file.lines().map(str::trim).map(|line| if line.starts_with('#') { "" } else { line });
    let file = Zeroizing::new(lines.collect::<Vec<_>>().join("\n"));
    let (mut blocks, mut line) = (Vec::new(), 1);
    for (index, part) in file.split(BEGIN).enumerate() {
        let mut comment = part;
        if index > 0 {
            let truncated = || format!("the PEM block at line {line} has no END line: copy the file again");
            let (label, rest) = part.split_once(DASHES).ok_or_else(truncated)?;
            let (body, rest) = rest.split_once(&format!("-----END {label}-----")).ok_or_else(truncated)?;
            blocks.push(Block { label: label.to_owned(), line, body: Zeroizing::new(body.to_owned()) });
            comment = rest;
        }
        line += part.matches('\n').count();
        if let Some(at) = ["--END ", "END CERTIFICATE"].iter().find_map(|marker| comment.find(marker)) {
            let line = line - comment[at..].matches('\n').count();
            return Err(format!(
                "the PEM block ending at line {line} has no BEGIN line: copy the file again"
            ));
        }
    }
    Ok(blocks)
}
