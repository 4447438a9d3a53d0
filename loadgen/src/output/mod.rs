//! What a run leaves behind: a table, JSON, HdrHistogram files, an HTML report.

pub(crate) mod about;
pub(crate) mod chart;
mod destination;
mod files;
pub(crate) mod header;
pub mod hgrm;
pub mod hlog;
mod phrases;
mod report;
mod run;
pub(crate) mod timeline;

pub(crate) use crate::files::write_json;
pub(crate) use destination::{Destination, PERCENTILES};
pub use files::write_all;
pub use phrases::{grouped, summary, time, workload};
pub(crate) use phrases::{item, percentile};
pub(crate) use report::{Report, bar};
pub(crate) use run::remarks;
pub use run::table;
