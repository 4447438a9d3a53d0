//! The server's recent history, and the rates, trends and hints that follow from it.

mod hints;
mod recorder;
mod subjects;
#[cfg(test)]
mod tests;
mod trends;
mod window;

pub(super) use hints::hints;
pub(super) use recorder::History;
pub(super) use window::{Distribution, Window, family};
