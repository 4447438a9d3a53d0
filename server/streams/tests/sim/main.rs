//! The streams of several shards over a simulated disk, in simulated time.

#![allow(clippy::disallowed_methods, clippy::disallowed_macros, reason = "it is told its seeds, and reports")]

mod at_rest;
mod backpressure;
mod backup;
mod bounds;
mod client;
mod clock_steps;
mod cluster;
mod consumer_features;
mod copiers;
mod crashes;
mod disk_errors;
mod external;
mod group_reports;
mod growth;
mod jobs;
mod key_order;
mod large_messages;
mod log_replay;
mod memory;
mod model;
mod nats_bugs;
mod paging;
mod pipelined_calls;
mod placement;
mod publishing;
mod random;
mod releases;
mod snapshots;
mod task_pages;
mod upgrade;
mod wildcards;
mod world;
