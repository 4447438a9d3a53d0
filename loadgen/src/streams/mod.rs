//! `ringbolt-loadgen streams`: workloads of the JetStream API, every acknowledgement and message checked.

mod batches;
mod bound;
pub mod capacity;
mod cgroup;
mod checkpoints;
mod consume;
mod crash;
mod drill;
mod get;
mod measure;
mod plan;
mod publish;
pub mod scale;
mod site;
mod store;

pub use bound::Bound;
pub(crate) use crash::crash;
pub(crate) use measure::measure;
pub use plan::{Get, Operation, Plan};
pub use site::Site;
