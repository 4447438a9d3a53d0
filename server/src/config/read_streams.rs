//! The settings about streams, from text to values.

use super::StreamSettings;
use super::parse::{Reader, YES_OR_NO};
use ringbolt_streams::{Settings, SyncPolicy};

pub(super) fn streams(read: &mut Reader<'_>) -> Option<StreamSettings> {
    let sync = match read.text("streams_sync").as_str() {
        time if time.starts_with(|letter: char| letter.is_ascii_digit()) => {
            SyncPolicy::Every(read.duration("streams_sync"))
        }
        "os" => SyncPolicy::Os,
        "always" => SyncPolicy::Always,
        other => {
            read.fail("streams_sync", format!("'{other}' is not valid: write always, a time like 2s, or os"));
            SyncPolicy::Always
        }
    };
    let domain = read.text("streams_domain");
    if domain.len() > 255 || domain.contains(|letter: char| letter <= ' ' || ".*>\"\\".contains(letter)) {
        read.fail(
            "streams_domain",
            format!("'{domain}' is not a valid domain: write a single subject token"),
        );
    }
    let stored_bytes_max = ["streams_memory_bytes_max", "streams_file_bytes_max"]
        .map(|key| (read.text(key) != "auto").then(|| read.size(key, 0, i64::MAX as usize) as u64));
    let [ack_pending_max, request_batch_max] = ["streams_ack_pending_max", "streams_request_batch_max"]
        .map(|key| Some(read.count(key, 0, i64::MAX as usize) as i64).filter(|&most| most > 0));
    let window = "streams_duplicate_window_max";
    let rules = Settings {
        domain,
        sync,
        strict: read.choice("streams_strict", YES_OR_NO),
        stored_bytes_max,
        keeps_letters: read.choice("dead_letters", &[("memory", false), ("stream", true)]),
        ack_pending_max,
        request_batch_max,
        duplicate_window_max: read.is_said(window).then(|| read.duration(window) as i64),
        ..Settings::default()
    };
    if rules.keeps_letters && read.path("streams_directory").is_none() {
        read.fail("dead_letters", "'stream' requires streams: set streams_directory".to_owned());
    }
    let directory = read.path("streams_directory")?;
    if read.path("capture_directory").is_some() {
        let message = "captures do not work with streams: unset this setting or streams_directory";
        read.fail("capture_directory", message.to_owned());
    }
    Some(StreamSettings { directory, rules })
}
