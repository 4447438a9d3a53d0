//! Arbitrary bytes as the output of a NATS server.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/nats_client.rs"]
mod nats_client;

fuzz_target!(|input: &[u8]| {
    nats_client::check(input);
});
