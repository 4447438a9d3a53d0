//! The files of one run.

use super::header::Header;
use super::{hgrm, hlog, run};
use crate::result::RunResult;
use std::io;
use std::path::Path;

/// Writes `run.json`, `run.hlog`, `run.hgrm` (response times) and `report.html`.
pub fn write_all(directory: &Path, run: &RunResult) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    run.save(&directory.join("run.json"))?;
    std::fs::write(directory.join("run.hlog"), hlog::render(run)?)?;
    let table = hgrm::render(&run.latency.decode()?.response) + &Header::of(run).comments();
    std::fs::write(directory.join("run.hgrm"), table)?;
    std::fs::write(directory.join("report.html"), run::page(run)?)
}
