//! Compares runs that were just measured or saved to files.

mod comparison;
mod distribution;
mod files;
mod gate;
pub mod input;
mod page;
mod side;
mod statistics;

pub use comparison::{Comparison, compare};
pub use distribution::{Distribution, Reading};
pub use files::{Plan, run};
pub use gate::Gate;
pub use page::page;
pub use side::{Group, Round};
pub use statistics::median;
