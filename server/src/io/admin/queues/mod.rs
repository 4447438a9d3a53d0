//! The ack groups, tasks, streams and consumers of the whole server. A task surveys the shards about once per
//! second, and the table, the hint and the metrics all show its latest result. So no scrape reaches a shard.

mod leaders;
mod metrics;
mod monitor;
mod selection;
mod stream_metrics;
mod survey;
mod surveyor;
mod task_metrics;
mod task_watch;
#[cfg(test)]
mod tests;

pub(super) use leaders::{figures, groups, is_by_handler, led_elsewhere, pauses};
pub use monitor::QueueMonitor;
pub use survey::Census;
pub(super) use survey::{Queue, Surveys};
pub(super) use surveyor::{
    ask_about_others, fresh_survey, keep_surveying, keep_surveying_others, keep_watching_tasks,
};
