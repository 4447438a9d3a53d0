//! One process of a fleet.

use crate::interrupts;
use crate::parse::parse_address;
use crate::progress::Reporter;
use crate::transport::Credentials;
use crate::trial::Trial;
use crate::words::say;
use serde::{Deserialize, Serialize};
use std::io::{BufRead, stdin};
use std::process::ExitCode;
use std::sync::{Arc, OnceLock};

pub const READY: &str = "ready";
pub const GO: &str = "go";

static RELEASED: OnceLock<()> = OnceLock::new();

/// The options of a run, and what the lead has decided for this process.
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    pub arguments: Vec<String>,
    pub prefix: String,
    /// The address and process of a server that the lead has started.
    pub server: Option<(String, Option<u32>)>,
    /// The token that the lead has given that server.
    pub token: Option<String>,
    pub cores: Option<Vec<usize>>,
}

pub fn serve(parse: fn(&[String]) -> Result<Trial, String>) -> Result<ExitCode, String> {
    let line = stdin().lock().lines().next().and_then(Result::ok).unwrap_or_default();
    let job: Job = serde_json::from_str(&line)
        .map_err(|error| format!("--worker expects a job from `fleet` of the same version: {error}"))?;
    let mut trial = parse(&job.arguments)?;
    // The lead checks the targets.
    (trial.targets, trial.slo, trial.workload.prefix) = (Vec::new(), None, job.prefix);
    trial.has_default_cores &= job.cores.is_none();
    trial.workload.driver_cores = job.cores.unwrap_or(trial.workload.driver_cores);
    if let Some((address, pid)) = job.server {
        trial.server.pid = pid;
        trial.server.address = Some(parse_address(&address)?);
    }
    if let Some(token) = job.token {
        trial.workload.transport.credentials =
            Some(Arc::new(Credentials { token, ..Credentials::default() }));
    }
    std::thread::spawn(|| {
        for _ in stdin().lock().lines().map_while(Result::ok).take_while(|line| line == GO) {
            RELEASED.get_or_init(|| ());
        }
        interrupts::raise();
        RELEASED.get_or_init(|| ());
    });
    let mut reporter = Reporter::new(true);
    reporter.on_connected = Some(|| {
        say(format_args!("{READY}\n"));
        RELEASED.wait();
    });
    let run = trial.measure(&mut reporter)?;
    say(format_args!("{}\n", serde_json::to_string(&run).map_err(|error| error.to_string())?));
    Ok(ExitCode::SUCCESS)
}
