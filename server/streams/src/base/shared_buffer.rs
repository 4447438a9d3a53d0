//! Decides whether a large message may stay in the buffer in which it arrived.

use bytes::Bytes;

/// The memory that a shared message of this length counts as. The rest of its buffer cannot be freed.
/// The host allows an eighth for framing, and an eighth of that sum for unused capacity.
pub fn counted_bytes(length: usize) -> usize {
    length * 81 / 64
}

/// Returns the headers and the payload as one part of `buffer`, without a copy. Returns `None` if they do
/// not end the buffer, or if they leave more than an eighth of their length before them.
pub fn share(buffer: &Bytes, headers: &[u8], payload: &[u8]) -> Option<Bytes> {
    let length = headers.len() + payload.len();
    let start = buffer.len().checked_sub(length)?;
    let (its_headers, its_payload) = buffer[start..].split_at(headers.len());
    let is_same = std::ptr::eq(its_payload, payload) && its_headers == headers;
    (is_same && buffer.len() <= length + length / 8).then(|| buffer.slice(start..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unchanged_message_that_fills_its_buffer_is_shared() {
        let buffer = Bytes::from_iter(0..90);
        let payload = &buffer[12..];
        let shared = share(&buffer, &[10, 11], payload).expect("it is shared");
        assert!(std::ptr::eq(&shared[..], &buffer[10..]));
        assert_eq!(share(&buffer, &[10, 0], payload), None);
        assert_eq!(share(&buffer, &[0; 13], payload), None);
        assert_eq!(share(&buffer, &[11], payload), None);
        assert_eq!(share(&buffer, &[], &buffer[..89]), None);
    }
}
