//! Writes header blocks, and adds and removes their lines.

use ringbolt_protocol::headers::first_line;
use std::fmt::Arguments;
use std::io::Write;

/// Appends formatted text.
pub fn put(out: &mut Vec<u8>, text: Arguments<'_>) {
    out.write_fmt(text).expect("a vector takes everything");
}

/// Appends a header block, which may be empty, without its closing empty line.
#[inline]
pub fn open_headers(out: &mut Vec<u8>, block: &[u8]) {
    if block.ends_with(b"\r\n\r\n") {
        out.extend_from_slice(&block[..block.len() - 2]);
    } else {
        out.extend_from_slice(b"NATS/1.0\r\n");
    }
}

/// Appends a header block, which may be empty, with `lines` added at its end.
pub fn put_headers(out: &mut Vec<u8>, block: &[u8], lines: Arguments<'_>) {
    open_headers(out, block);
    put(out, format_args!("{lines}\r\n\r\n"));
}

/// Returns a copy of the block in which the header has this value. An existing header is replaced in place,
/// and a new one is added at the end.
pub fn with_header(block: &[u8], name: &str, value: &str) -> Vec<u8> {
    let mut start = 0;
    for line in block.split_inclusive(|&byte| byte == b'\n') {
        if start > 0 && line.strip_prefix(name.as_bytes()).is_some_and(|rest| rest.starts_with(b":")) {
            return [
                &block[..start],
                format!("{name}: {value}\r\n").as_bytes(),
                &block[start + line.len()..],
            ]
            .concat();
        }
        start += line.len();
    }
    let mut out = Vec::new();
    // The existing headers are kept even if the block does not end in an empty line.
    out.extend_from_slice(match block.strip_suffix(b"\r\n\r\n").unwrap_or(block.trim_ascii_end()) {
        b"" => b"NATS/1.0",
        lines => lines,
    });
    put(&mut out, format_args!("\r\n{name}: {value}\r\n\r\n"));
    out
}

/// Returns a copy of a header block without the lines that start with one of `prefixes`. The result is empty
/// if neither a header nor a status remains.
pub fn without_headers(block: &[u8], prefixes: &[&str]) -> Vec<u8> {
    let is_kept = |line: &&[u8]| !prefixes.iter().any(|prefix| line.starts_with(prefix.as_bytes()));
    let lines = |text| <[u8]>::split_inclusive(text, |&byte| byte == b'\n');
    let kept = if lines(block).all(|line| is_kept(&line)) {
        block.to_vec()
    } else {
        let (first, rest) = first_line(block);
        std::iter::once(first).chain(lines(rest).filter(is_kept)).collect::<Vec<&[u8]>>().concat()
    };
    if kept == b"NATS/1.0\r\n\r\n" { Vec::new() } else { kept }
}

#[cfg(test)]
mod tests {
    use super::without_headers;

    #[test]
    fn removal_after_a_short_first_line_does_not_shift_the_next_header() {
        let block = b"NATS/1.0\nNats-Batch-x\nXRingbolt-Reply: a\r\n\r\n";
        assert_eq!(without_headers(block, &["Nats-Batch-"]), b"NATS/1.0\r\nXRingbolt-Reply: a\r\n\r\n");
        assert_eq!(
            without_headers(block, &["Nats-TTL:"]),
            block,
            "a block without a matching header is unchanged"
        );
    }
}
