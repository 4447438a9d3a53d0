//! What code may use during a turn: the host, the other nodes, the clock and the work budget.

pub mod block;
pub mod catch_up_budget;
pub mod content;
pub mod election_log;
pub mod forwarded_pulls;
pub mod host;
pub mod input;
pub mod network;
pub mod reply;
pub mod subject_list;
pub mod tiers;
pub mod turn;
