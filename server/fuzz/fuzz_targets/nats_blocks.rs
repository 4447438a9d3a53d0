//! Any bytes as the blocks `tls` and `websocket` of a nats.conf.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/nats_blocks.rs"]
mod nats_blocks;

fuzz_target!(|input: &[u8]| {
    nats_blocks::check(input);
});
