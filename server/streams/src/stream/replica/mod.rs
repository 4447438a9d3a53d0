//! A stream's Raft replica. It connects consensus to the stream's log and state machine.

mod catch_up;
mod leader;
mod messages;
pub mod state;
mod timers;
