//! Recognises header blocks that the server only relays, without parsing them.

/// The positions that are tested at once, and the bytes that this reads.
const LANES: usize = 16;
const WINDOW_BYTES: usize = LANES + 2;
const LOWER_CASE: u8 = 0x20;

/// Whether a block is certain not to contain `Nats-`, `Ringbolt-` or `Task-`, in any case. Every header that
/// the server checks, removes or parses on arrival starts with one of them, except for `traceparent`.
#[inline(never)]
pub fn is_opaque(block: &[u8]) -> bool {
    let Some(last) = block.last_chunk() else {
        return !block.windows(3).any(|end| ends_prefix(end[0], end[1], end[2]));
    };
    let mut rest = block;
    while let Some(window) = rest.first_chunk() {
        if has_prefix(window) {
            return false;
        }
        rest = &rest[LANES..];
    }
    !has_prefix(last)
}

/// The loop has no branches, so the compiler can vectorise it.
#[inline(always)]
fn has_prefix(window: &[u8; WINDOW_BYTES]) -> bool {
    let mut is_found = false;
    for at in 0..LANES {
        is_found |= ends_prefix(window[at], window[at + 1], window[at + 2]);
    }
    is_found
}

#[inline(always)]
fn ends_prefix(first: u8, second: u8, third: u8) -> bool {
    let are = |letters: &[u8; 2]| (first | LOWER_CASE == letters[0]) & (second | LOWER_CASE == letters[1]);
    (are(b"ts") | are(b"lt") | are(b"sk")) & (third == b'-')
}
