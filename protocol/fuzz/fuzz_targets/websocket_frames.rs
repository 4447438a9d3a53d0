//! Any bytes as frames of a WebSocket, held against a slow second decoder.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/websocket_frames.rs"]
mod websocket_frames;

fuzz_target!(|input: &[u8]| {
    websocket_frames::check(input);
});
