//! The parts of the event loop. Each owns its state, and none depends on the loop.

pub mod admission;
pub mod client_log;
pub mod close_queue;
pub mod hand_overs;
pub mod idle_strategy;
pub mod layers;
pub mod link_io;
pub mod listeners;
pub mod mesh_links;
pub mod receive_quotas;
pub mod receive_window;
pub mod send_queues;
pub mod stopwatch;
pub mod stream_io;
pub mod timers;
pub mod turn_mode;
pub mod usage;
pub mod verifications;
