//! What a run leaves behind: a table, JSON, HdrHistogram files, an HTML report.

mod files;
pub mod hgrm;
pub mod hlog;
pub mod html;
pub mod plot;
pub(crate) mod series;
mod table;

pub use files::write_all;
pub use table::{grouped, micros, summary, table, workload};
