//! The shard's side of tasks: who may send a request, which cluster answers, and the streams that it creates.

mod authors;
mod denials;
mod events;
mod homes;
mod ids;
mod leaves;
mod matrix;
mod operations;
mod owners;
mod permissions;
mod places;
mod quotas;
mod receivers;
mod regions;
mod setup;
pub mod support;
mod workers;
