//! The shareable client. Its futures need no particular runtime, because the driver also runs their timers.

mod background;
mod driver;
mod future_set;
mod handle;
mod queue;
mod shared;
mod subscriber;
#[cfg(feature = "tokio")]
mod task;
mod wait;

pub use driver::Driver;
pub(crate) use future_set::FutureSet;
pub use handle::Client;
pub(crate) use handle::Pending;
pub(crate) use shared::{Topic, lock};
pub use subscriber::Subscriber;
#[cfg(feature = "tokio")]
pub use task::connect;
pub use wait::Wait;
pub(crate) use wait::race;
