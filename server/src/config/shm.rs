//! The settings of the shared-memory transport.

use super::parse::Reader;
use super::settings::SETTINGS;
use super::values::{Config, ShmSettings};
use ringbolt_shm::{Layout, RING_BYTES_MAX, RING_BYTES_MIN};

impl Reader<'_> {
    pub(super) fn shm(&mut self, config: &Config) -> ShmSettings {
        let (ring_key, max_key) = ("shm_ring_bytes", "shm_bytes_max");
        let ring_bytes = self.size(ring_key, RING_BYTES_MIN as usize, RING_BYTES_MAX as usize) as u32;
        if !ring_bytes.is_power_of_two() {
            let near = ring_bytes.next_power_of_two();
            self.fail(ring_key, format!("{ring_bytes} is not a power of two: write {near}"));
        }
        let one = Layout { ring_bytes, ..Layout::default() }.bytes();
        let bytes_max = match self.text(max_key).as_str() {
            "auto" => one.max(config.memory_bytes_max / 8),
            _ => self.size(max_key, 0, 1 << 40),
        };
        if (1..one).contains(&bytes_max) {
            self.fail(max_key, format!("must fit one connection: write {one} or more, or 0"));
        }
        for key in [ring_key, max_key] {
            // The output of print-config repeats every default.
            let is_default =
                SETTINGS.iter().any(|setting| setting.key == key && setting.default == self.text(key));
            if config.native_unix.is_none() && bytes_max > 0 && !is_default {
                self.fail(key, "has no effect: set native_unix".to_owned());
            }
        }
        ShmSettings { bytes_max, ring_bytes }
    }
}
