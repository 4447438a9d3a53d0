//! Recognises the streams of tasks by their configuration, because an administrator may create them.

use crate::base::codes;
use crate::base::error::{Result, refuse};
use crate::base::task_protocol::{
    JOBS, LETTER_STREAM, OUTPUT_PATTERN, OUTPUT_STREAM, OutputLimits, QUEUES, RECORD_PATTERN,
    SCHEDULE_PATTERN, SCHEDULE_STREAM, STREAM, is_capability, queue_stream,
};
use crate::config::stream::{Discard, Retention, StreamConfig};

/// The keys of [`OutputLimits`] in the metadata of the stream of output.
const RUN_BYTES_KEY: &str = "ringbolt.task_output_run_bytes";
const TASK_BYTES_KEY: &str = "ringbolt.task_output_task_bytes";

impl StreamConfig {
    /// Whether this is the stream of an account's task records.
    pub fn holds_tasks(&self) -> bool {
        self.name == STREAM
            && self.subjects == [RECORD_PATTERN]
            && self.max_msgs_per_subject == 1
            && self.discard_new_per_subject
            && self.retention == Retention::Limits
    }

    pub fn holds_task_output(&self) -> bool {
        self.name == OUTPUT_STREAM && self.subjects == [OUTPUT_PATTERN]
    }

    pub fn holds_task_schedules(&self) -> bool {
        self.name == SCHEDULE_STREAM && self.subjects == [SCHEDULE_PATTERN]
    }

    pub fn holds_dead_letters(&self) -> bool {
        self.name == LETTER_STREAM
    }

    pub fn serves_task_requests(&self) -> bool {
        self.holds_tasks() || self.holds_task_output() || self.holds_task_schedules()
    }

    fn is_of_tasks(&self) -> bool {
        self.serves_task_requests() || self.task_capability().is_some()
    }

    pub fn output_limits(&self) -> OutputLimits {
        let limit = |key| self.metadata.get(key).and_then(|text| text.parse().ok());
        OutputLimits {
            run_bytes: limit(RUN_BYTES_KEY).unwrap_or(16 << 20),
            task_bytes: limit(TASK_BYTES_KEY).unwrap_or(64 << 20),
        }
    }

    /// Refuses the options with which a stream of tasks would not work, or would take what clients publish.
    pub fn check_task_options(&self) -> Result<()> {
        let name = &self.name;
        let has_output = self.holds_task_output();
        let has_schedules = self.holds_task_schedules();
        let is_plain = self.retention == Retention::Limits
            && self.subject_transform.is_none()
            && !self.allow_msg_counter;
        let discards = self.max_age > 0 || self.max_msgs > 0 || self.max_msgs_per_subject > 0;
        let is_invalid = |key| self.metadata.get(key).is_some_and(|text| text.parse::<u64>().is_err());
        refuse! {
            self.is_of_tasks() && self.origins().next().is_some() => codes::STREAM_INVALID,
                "only the server writes stream {name}, so it takes no sources";
            (has_output || has_schedules) && !is_plain => codes::STREAM_INVALID,
                "stream {name} needs limits retention, and takes no subject_transform or counters";
            has_schedules && (discards || !self.allow_msg_schedules) => codes::STREAM_INVALID,
                "stream {name} needs allow_msg_schedules, and takes no max_age or limit on messages";
            has_output && (is_invalid(RUN_BYTES_KEY) || is_invalid(TASK_BYTES_KEY)) => codes::STREAM_INVALID,
                "{RUN_BYTES_KEY} and {TASK_BYTES_KEY} must be numbers of bytes, such as 1048576";
        }
        Ok(())
    }

    /// Refuses an update with which a stream of so many `bytes` would have tasks that the server has not
    /// written.
    pub fn check_task_role(&self, old: &StreamConfig, bytes: u64) -> Result<()> {
        let changes_role = self.is_of_tasks() != old.is_of_tasks() && (old.is_of_tasks() || bytes > 0)
            || old.is_of_tasks() && self.subject_transform != old.subject_transform;
        refuse! {
            changes_role && !old.is_restoring() => codes::STREAM_INVALID,
                "only the server writes the streams of tasks, so no update changes what makes one: its \
                 subjects, subject_transform or limit per subject";
        }
        Ok(())
    }

    /// Refuses an update with which a stream of so many `bytes` would discard schedules or accepted jobs.
    pub fn check_task_update(&self, old: &StreamConfig, bytes: u64) -> Result<()> {
        let discards = self.discard == Discard::Old && old.discard != Discard::Old
            || self.max_age > 0 && self.max_age != old.max_age
            || self.max_msgs_per_subject > 0 && self.max_msgs_per_subject != old.max_msgs_per_subject;
        refuse! {
            discards && self.task_capability().is_some() && !old.is_restoring() => codes::STREAM_INVALID,
                "a queue of tasks takes no max_age, max_msgs_per_subject or discard old: use deadlines";
            self.holds_task_schedules() && bytes > self.max_bytes as u64 => codes::STREAM_INVALID,
                "max_bytes must be at least the {bytes} bytes of the stored schedules";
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
