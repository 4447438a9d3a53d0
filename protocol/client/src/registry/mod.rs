//! The agent registry: registering, finding and calling programs by capability.

mod agents;
mod handler;
mod watch;

pub use agents::{Agent, AgentInfo, Change, Found, Health, Pick, Query, Registration, Registry};
pub use watch::Watch;
