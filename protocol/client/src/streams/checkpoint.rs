//! Detects that a stream was restored to a state before a reader's position.
//!
//! A restored stream keeps its creation time, and gives the lost sequences to new messages. Only their
//! timestamps tell them from the old ones.

use super::manage::Streams;
use super::types::StreamInfo;
use crate::api::ATTEMPT_TIME;
use crate::error::Result;
use crate::message::{format_time, parse_time};
use serde_json::json;
use std::time::{Duration, SystemTime};

/// The last message that a reader has passed.
#[derive(Clone, Copy)]
pub struct Checkpoint {
    pub sequence: u64,
    pub time: SystemTime,
}

impl Checkpoint {
    pub fn at_end(info: &StreamInfo) -> Option<Checkpoint> {
        let time = parse_time(info.state.extra.get("last_ts")?.as_str()?)?;
        (info.state.last_seq > 0).then_some(Checkpoint { sequence: info.state.last_seq, time })
    }

    /// Whether the message is no longer part of the stream's history.
    pub async fn is_lost(self, streams: &Streams, info: &StreamInfo) -> bool {
        // Without a leader, the info may come from a replica that is behind.
        let has_leader = info
            .extra
            .get("cluster")
            .is_none_or(|cluster| cluster["leader"].as_str().is_some_and(|name| !name.is_empty()));
        if info.state.last_seq < self.sequence {
            return has_leader;
        }
        // A reader continues even if it has no permission to get messages.
        let check = self.is_overwritten(streams, &info.config.name);
        streams.client.timeout(ATTEMPT_TIME, check).await.flatten().unwrap_or(false)
    }

    async fn is_overwritten(self, streams: &Streams, stream: &str) -> Result<bool> {
        let mut found = streams.get_message(stream, self.sequence).await?;
        if found.is_none() {
            let start_time = format_time(self.time + Duration::from_nanos(1))?;
            found = streams.get(stream, json!({ "start_time": start_time })).await?;
        }
        Ok(found.is_some_and(|message| message.sequence <= self.sequence && message.time > self.time))
    }
}
