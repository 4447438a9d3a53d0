//! Replicated streams in clusters of real processes. The fault test of the long tier is in `faults/`.

mod answers;
mod clients;
mod consumer_features;
mod discovery;
mod memory;
mod monitoring;
mod operations;
mod publishing;
mod replacement;
mod stored_data;
pub mod support;
