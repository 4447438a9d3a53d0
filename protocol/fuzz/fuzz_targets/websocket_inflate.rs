//! Any bytes as a compressed message.
#![no_main]

use libfuzzer_sys::fuzz_target;
use ringbolt_protocol::websocket::Deflate;
use std::cell::RefCell;

#[path = "../../tests/checks/websocket_inflate.rs"]
mod websocket_inflate;

thread_local! {
    /// One for all messages, as in a shard.
    static DEFLATE: RefCell<Deflate> = RefCell::default();
}

fuzz_target!(|input: &[u8]| {
    DEFLATE.with_borrow_mut(|deflate| websocket_inflate::check(input, deflate));
});
