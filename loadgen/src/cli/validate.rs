//! The flags of `validate`.

use super::shared::resolve;
use super::transport::TransportArgs;
use crate::launcher::Program;
use crate::parse::{parse_prefix, parse_time};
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
        let dialect = self.transport.dialect();
        Ok(validate::Plan {
            rows: self.rows.clone(),
            duration: self.duration,
            dialect,
            transport: self.transport.transport(self.address.as_deref())?,
            prefix: self.prefix.clone(),
            address: self.address.as_deref().map(|text| resolve(text, dialect)).transpose()?,
            program: Program::ringbolt(&self.server_flags),
            server_pid: self.server_pid,
            out: self.out.clone(),
            quiet: self.quiet,
        })
    }
}
