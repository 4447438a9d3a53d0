//! `ringbolt-loadgen streams`: workloads of the JetStream API, every acknowledgement and message checked.

mod bound;
pub mod capacity;
mod cgroup;
mod checkpoints;
mod crash;
mod drill;
mod measure;
mod plan;
pub mod scale;
mod site;

pub use bound::Bound;
pub(crate) use crash::crash;
pub(crate) use measure::measure;
pub use plan::{Operation, Plan};
pub use site::Site;
