//! A stream's Raft replica. It connects consensus to the stream's log and state machine.

pub mod advisories;
pub mod api_calls;
mod catch_up;
pub mod clustered;
mod leader;
mod messages;
pub mod serving;
pub mod state;
mod timers;
