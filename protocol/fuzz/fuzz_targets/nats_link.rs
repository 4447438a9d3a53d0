//! Arbitrary bytes on a route, a gateway or a leaf node connection.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/nats_link.rs"]
mod nats_link;

fuzz_target!(|input: &[u8]| {
    nats_link::check(input);
});
