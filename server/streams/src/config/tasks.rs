//! Recognises the streams of tasks by their configuration, which clients of version 0.3.0 write themselves.

use crate::base::task_protocol::{JOBS, QUEUES, STREAM, is_capability, queue_stream};
use crate::config::stream::{Retention, StreamConfig};

impl StreamConfig {
    /// Whether this is the stream of an account's task records.
    pub fn holds_tasks(&self) -> bool {
        self.name == STREAM
            && self.subjects == ["$TASK.state.>"]
            && self.max_msgs_per_subject == 1
            && self.discard_new_per_subject
            && self.retention == Retention::Limits
    }

    /// The capability whose queue this stream is.
    pub fn task_capability(&self) -> Option<&str> {
        let [subject] = &self.subjects[..] else { return None };
        let capability = subject.strip_prefix(JOBS).filter(|_| self.name.starts_with(QUEUES))?;
        (is_capability(capability) && self.name == queue_stream(capability)).then_some(capability)
    }
}
