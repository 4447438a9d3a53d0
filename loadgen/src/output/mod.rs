//! What a run leaves behind: a table, JSON, HdrHistogram files, an HTML report.

pub(crate) mod about;
mod destination;
mod files;
pub(crate) mod header;
pub mod hgrm;
pub mod hlog;
pub mod html;
mod phrases;
pub mod plot;
mod report;
pub(crate) mod series;
mod table;
pub(crate) mod timeline;

pub(crate) use destination::Destination;
pub use files::write_all;
pub(crate) use phrases::item;
pub use phrases::{grouped, workload};
pub use table::{micros, summary, table};
