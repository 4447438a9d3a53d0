//! The shard's side of tasks: who may send a request, which cluster answers, and the streams that it creates.

mod operations;
mod permissions;
mod places;
mod receivers;
mod regions;
mod setup;
pub mod support;
mod workers;
