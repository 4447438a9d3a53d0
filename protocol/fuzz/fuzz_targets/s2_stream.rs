//! Arbitrary bytes on a compressed link.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/s2_stream.rs"]
mod s2_stream;

fuzz_target!(|input: &[u8]| {
    s2_stream::check(input);
});
