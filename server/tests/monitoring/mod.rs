//! The diagnostic pages, and the alerts and dashboards with a real Prometheus.

mod diagnostics;
mod prometheus;
mod queues;
mod streams;
mod task_board;
mod task_causes;
mod task_tiles;
mod task_token;
mod tasks;
mod waiting_tasks;
