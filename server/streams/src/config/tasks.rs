//! Recognises the streams of tasks by their configuration, which clients of version 0.3.0 write themselves.

use crate::base::codes;
use crate::base::error::{Result, refuse};
use crate::base::task_protocol::{JOBS, QUEUES, STREAM, is_capability, queue_stream};
use crate::config::stream::{Discard, Retention, StreamConfig};

impl StreamConfig {
    /// Whether this is the stream of an account's task records.
    pub fn holds_tasks(&self) -> bool {
        self.name == STREAM
            && self.subjects == ["$TASK.state.>"]
            && self.max_msgs_per_subject == 1
            && self.discard_new_per_subject
            && self.retention == Retention::Limits
    }

    /// Refuses an update with which a queue would discard the jobs of accepted tasks.
    pub fn check_queue_update(&self, old: &StreamConfig) -> Result<()> {
        let discards = self.discard == Discard::Old && old.discard != Discard::Old
            || self.max_age > 0 && self.max_age != old.max_age
            || self.max_msgs_per_subject > 0 && self.max_msgs_per_subject != old.max_msgs_per_subject;
        refuse! {
            discards && self.task_capability().is_some() && !old.is_restoring() => codes::STREAM_INVALID,
                "a queue of tasks takes no max_age, max_msgs_per_subject or discard old: use deadlines";
        }
        Ok(())
    }

    /// The capability whose queue this stream is.
    pub fn task_capability(&self) -> Option<&str> {
        let [subject] = &self.subjects[..] else { return None };
        let capability = subject.strip_prefix(JOBS).filter(|_| self.name.starts_with(QUEUES))?;
        (is_capability(capability) && self.name == queue_stream(capability)).then_some(capability)
    }
}
