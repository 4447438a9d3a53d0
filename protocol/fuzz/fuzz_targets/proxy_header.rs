//! Any bytes as the header of a proxy.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/proxy_header.rs"]
mod proxy_header;

fuzz_target!(|input: &[u8]| {
    proxy_header::check(input);
});
