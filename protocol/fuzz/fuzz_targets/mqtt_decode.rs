//! Arbitrary bytes as an MQTT packet, a topic, a filter and a header block.
#![no_main]

use libfuzzer_sys::fuzz_target;

#[path = "../../tests/checks/mqtt_decode.rs"]
mod mqtt_decode;

fuzz_target!(|input: &[u8]| {
    mqtt_decode::check(input);
});
