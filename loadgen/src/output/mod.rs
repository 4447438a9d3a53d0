//! What a run leaves behind: a table, JSON, HdrHistogram files, an HTML report.

pub(crate) mod about;
pub(crate) mod chart;
mod destination;
pub(crate) mod header;
pub mod hgrm;
pub mod hlog;
mod phrases;
mod report;
mod run;
pub(crate) mod timeline;

pub(crate) use crate::files::write_json;
pub(crate) use destination::Destination;
pub(crate) use phrases::{PERCENTILES, item, percentile};
pub use phrases::{grouped, summary, time, workload};
pub(crate) use report::{Report, bar};
pub(crate) use run::remarks;
pub use run::{table, write_all};
