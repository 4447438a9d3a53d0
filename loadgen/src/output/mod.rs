//! What a run leaves behind: a table, JSON, HdrHistogram files, an HTML report.

pub(crate) mod about;
mod files;
pub(crate) mod header;
pub mod hgrm;
pub mod hlog;
pub mod html;
pub mod plot;
mod report;
pub(crate) mod series;
mod table;
pub(crate) mod timeline;

pub use files::write_all;
pub(crate) use table::item;
pub use table::{grouped, micros, summary, table, workload};
