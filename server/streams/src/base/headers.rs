//! Writes header blocks, and adds and removes their lines.

use ringbolt_protocol::headers::first_line;
use std::fmt::Arguments;
use std::io::Write;

pub fn put(out: &mut Vec<u8>, words: Arguments<'_>) {
    out.write_fmt(words).expect("a vector takes everything");
}

/// Appends a block of headers, which may be empty, with further lines at its end.
pub fn put_headers(out: &mut Vec<u8>, block: &[u8], lines: Arguments<'_>) {
    out.extend_from_slice(if block.ends_with(b"\r\n\r\n") {
        &block[..block.len() - 2]
    } else {
        b"NATS/1.0\r\n"
    });
    put(out, format_args!("{lines}\r\n\r\n"));
}

/// A block in which a header has this value, in its old place or else at the end.
pub fn with_header(block: &[u8], name: &str, value: &str) -> Vec<u8> {
    let (mut out, mut start) = (Vec::new(), 0);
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
    // A block that does not end in an empty line keeps its headers too.
    out.extend_from_slice(match block.strip_suffix(b"\r\n\r\n").unwrap_or(block.trim_ascii_end()) {
        b"" => b"NATS/1.0",
        lines => lines,
    });
    put(&mut out, format_args!("\r\n{name}: {value}\r\n\r\n"));
    out
}

/// A block without the headers whose lines begin with one of these.
pub fn without_headers(block: &[u8], beginnings: &[&str]) -> Vec<u8> {
    let stays = |line: &&[u8]| !beginnings.iter().any(|name| line.starts_with(name.as_bytes()));
    let lines = |text| <[u8]>::split_inclusive(text, |&byte| byte == b'\n');
    let kept = if lines(block).all(|line| stays(&line)) {
        block.to_vec()
    } else {
        let (first, rest) = first_line(block);
        std::iter::once(first).chain(lines(rest).filter(stays)).collect::<Vec<&[u8]>>().concat()
    };
    if kept == b"NATS/1.0\r\n\r\n" { Vec::new() } else { kept }
}

#[cfg(test)]
mod tests {
    use super::without_headers;

    #[test]
    fn behind_a_first_line_that_is_too_short_no_header_comes_to_begin_elsewhere() {
        let block = b"NATS/1.0\nNats-Batch-x\nXRingbolt-Reply: a\r\n\r\n";
        assert_eq!(without_headers(block, &["Nats-Batch-"]), b"NATS/1.0\r\nXRingbolt-Reply: a\r\n\r\n");
        assert_eq!(
            without_headers(block, &["Nats-TTL:"]),
            block,
            "with nothing to take out it is as it came"
        );
    }
}
