//! The flags of `validate`.

use super::run::read;
use super::shared::resolve;
use super::transport::TransportArgs;
use crate::launcher::Program;
use crate::output::Destination;
use crate::parse::{parse_prefix, parse_time};
use crate::series::chosen;
use crate::trial::Trial;
use crate::validate;
use std::path::PathBuf;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct ValidateArgs {
    /// Workloads to run: messages, latency, ordinary, request, lanes, retries, keys, connections-1000,
    /// connections-5000, connections-10000 [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    rows: Vec<String>,
    /// Measurement time of each workload except `messages`, which sends one million messages
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "10s")]
    duration: Duration,
    /// Server to test [default: start a new ringbolt-server for each workload]
    #[arg(long, value_name = "HOST:PORT|unix:PATH")]
    address: Option<String>,
    /// First tokens of all subjects
    #[arg(long, value_name = "SUBJECT", value_parser = parse_prefix, default_value = "rb")]
    prefix: String,
    /// Flags for the started server, as one string
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    server_flags: String,
    /// Process ID of the server at --address, for CPU and memory targets
    #[arg(long, value_name = "PID")]
    server_pid: Option<u32>,
    /// Write each workload's results and report to a subdirectory of DIR
    #[arg(short, long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print only which targets passed and failed
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    transport: TransportArgs,
}

impl ValidateArgs {
    pub fn plan(&self) -> Result<validate::Plan, String> {
        let rows = chosen(&self.rows, validate::ROWS, |row| row.name)?;
        Ok(validate::Plan {
            trials: rows.into_iter().map(|row| self.trial(row)).collect::<Result<_, _>>()?,
            destination: Destination::new(self.out.clone(), self.quiet),
        })
    }

    fn trial(&self, row: &validate::Row) -> Result<Trial, String> {
        let (address, dialect) = (self.address.as_deref(), self.transport.dialect());
        let mut trial = read(row.flags).map_err(|error| format!("row {}: {error}", row.name))?;
        trial.targets = row.targets()?;
        (trial.workload.name, trial.workload.prefix) = (row.name.to_owned(), self.prefix.clone());
        (trial.workload.dialect, trial.workload.transport) = (dialect, self.transport.transport(address)?);
        if trial.workload.count.is_none() {
            trial.workload.duration = self.duration;
        }
        trial.server.address = address.map(|text| resolve(text, dialect)).transpose()?;
        (trial.server.program, trial.server.pid) = (Program::ringbolt(&self.server_flags), self.server_pid);
        Ok(trial)
    }
}
