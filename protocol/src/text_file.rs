//! Turns the bytes of files that people write into text, for all of ringbolt's programs and libraries.
//!
//! Only a byte order mark selects an encoding. Nothing is guessed, because a wrong guess would change a
//! password or a key without notice. The functions take bytes, so that this crate needs no I/O; callers read
//! the file and add its name to an error. Errors never quote the content, which may be secret.

use zeroize::Zeroizing;

const BEGIN: &str = "-----BEGIN ";

/// What becomes of bytes that are not valid text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Invalid {
    Refuse,
    /// They become U+FFFD, so that comments may be in an 8-bit encoding. The caller must refuse that
    /// character in every value.
    Replace,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The lines of the result end in LF and start with no
/// mark, also where files were concatenated.
pub fn decode(bytes: &[u8], invalid: Invalid) -> Result<String, String> {
    let (decoded, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    // Growing the string would leave copies of a secret in freed memory.
    let mut text = String::with_capacity(decoded.len());
    for (number, line) in (1u64..).zip(decoded.split("\r\n").flat_map(|part| part.split(['\r', '\n']))) {
        if line.contains('\0') {
            return Err(format!("line {number} contains a NUL byte: save the file as UTF-8 text"));
        }
        if has_errors && invalid == Invalid::Refuse && line.contains(char::REPLACEMENT_CHARACTER) {
            return Err(format!("line {number} is not valid text: save the file as UTF-8"));
        }
        text.extend((number > 1).then_some('\n'));
        text.push_str(line.trim_start_matches('\u{feff}'));
    }
    Ok(text)
}

/// The token in a file. White space around it is not part of it.
pub fn token(bytes: &[u8]) -> Result<String, String> {
    match decode(bytes, Invalid::Refuse)?.trim() {
        token if !token.is_empty() && !token.contains(char::is_control) => Ok(token.to_owned()),
        _ => Err("expected one line with a token".to_owned()),
    }
}

pub struct PemBlock {
    pub label: String,
    pub line: usize,
    /// The whole block, with each boundary on a line of its own.
    pub text: Zeroizing<String>,
}

/// Splits a PEM file, for rustls to decode each block. Given the file itself, rustls would silently skip
/// blocks that are indented, truncated or joined without a newline. Text between blocks and lines that start
/// with `#` are comments.
pub fn pem_blocks(bytes: &[u8]) -> Result<Vec<PemBlock>, String> {
    let file = decode(bytes, Invalid::Replace)
        .map(Zeroizing::new)
        .map_err(|error| format!("{error}, or convert DER and PKCS #12 to PEM with openssl"))?;
    let lines = file.lines().map(str::trim).map(|line| if line.starts_with('#') { "" } else { line });
    let file = Zeroizing::new(lines.collect::<Vec<_>>().join("\n"));
    let (mut blocks, mut line) = (Vec::new(), 1);
    for (index, part) in file.split(BEGIN).enumerate() {
        let mut comment = part;
        if index > 0 {
            let truncated = || format!("the PEM block at line {line} has no END line: copy the file again");
            let (label, rest) = part.split_once("-----").ok_or_else(truncated)?;
            let end = format!("-----END {label}-----");
            let (body, rest) = rest.split_once(&end).ok_or_else(truncated)?;
            let text = Zeroizing::new([BEGIN, label, "-----\n", body, "\n", &end, "\n"].concat());
            blocks.push(PemBlock { label: label.to_owned(), line, text });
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

/// All [blocks](pem_blocks) of a PEM file, in a form of which rustls skips none.
pub fn pem(bytes: &[u8]) -> Result<Vec<u8>, String> {
    Ok(pem_blocks(bytes)?.iter().flat_map(|block| block.text.bytes()).collect())
}
