//! Any bytes as the request of a WebSocket.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/websocket_head.rs"]
mod websocket_head;

fuzz_target!(|input: &[u8]| {
    websocket_head::check(input);
});
