//! One stream at work: what is ordered and not applied yet, who waits for what, and whose turn it is.

mod calls;
mod consumers;
mod copies;
mod details;
mod intake;
pub mod log;
mod reads;
pub mod state;
mod work;
