//! Compares runs that were just measured or saved to files.

mod comparison;
mod distribution;
mod gate;
pub mod input;
mod metric;
mod page;
mod row;
mod side;
mod statistics;
mod table;
mod verdict;

pub use comparison::{Comparison, compare};
pub use distribution::{Distribution, Reading};
pub use gate::Gate;
pub use metric::Finding;
pub(crate) use page::{page, summary};
pub use side::{Round, Side};
pub use statistics::median;
