//! What holds of any bytes as the beginning of a proxy's connection.

use ringbolt_protocol::proxy::{HEADER_BYTES_MAX, parse};

/// Once something is decided, no byte behind it changes that; and it is decided in time.
pub fn check(input: &[u8]) {
    let mut decided = Ok(None);
    for cut in 0..=input.len().min(HEADER_BYTES_MAX + 1) {
        let parsed = parse(&input[..cut]);
        assert!(decided == Ok(None) || parsed == decided, "{decided:?}, and {parsed:?} at {cut}");
        assert!(cut < HEADER_BYTES_MAX || parsed != Ok(None));
        if let (Ok(None), Ok(Some(header))) = (decided, parsed) {
            assert_eq!(header.bytes, cut, "nothing of the client's is taken");
        }
        decided = parsed;
    }
    assert_eq!(parse(input), decided);
}
