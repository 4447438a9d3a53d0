//! Any bytes as what a peer sends to the layer of TLS.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/tls_seam.rs"]
mod tls_seam;

fuzz_target!(|input: &[u8]| {
    tls_seam::check(input);
});
