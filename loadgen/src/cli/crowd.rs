//! The flags of `crowd`.

use super::shared::resolve;
use super::transport::TransportArgs;
use crate::crowd::Plan;
use crate::dialect::Dialect;
use crate::launcher::{Program, ServerPlan};
use crate::parse::parse_time;
use crate::trial::{Job, Trial};
use crate::workload::Workload;
use clap::{Args, value_parser};
use std::time::Duration;

#[derive(Args, Debug)]
pub struct CrowdArgs {
    /// Total number of clients
    #[arg(short = 'n', long, value_name = "N", default_value_t = 10_000)]
    #[arg(value_parser = value_parser!(u32).range(1..=1_000_000))]
    clients: u32,
    /// Concurrent connection attempts; set it to --clients for a connection storm
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = value_parser!(u32).range(1..))]
    at_once: u32,
    /// Idle time after all clients have connected
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "2s")]
    hold: Duration,
    /// Connect all clients at once and send one byte per TIME; passes if the server disconnects them all
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with_all = ["at_once", "hold"])]
    trickle: Option<Duration>,
    /// Give up if no client logs in or is disconnected for this long
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "30s")]
    patience: Duration,
    /// Server to test [default: start ringbolt-server]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Server")]
    address: Option<String>,
    /// Report CPU time and memory of this process
    #[arg(long, value_name = "PID", help_heading = "Server")]
    server_pid: Option<u32>,
    /// Flags for the started server, as one string
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true, help_heading = "Server")]
    server_flags: Option<String>,
    #[command(flatten)]
    transport: TransportArgs,
}

impl CrowdArgs {
    pub fn plan(&self) -> Result<Plan, String> {
        let dialect = self.transport.dialect();
        if dialect == Dialect::MqttSessions {
            return Err("crowd does not support --dialect mqtt-sessions: use mqtt-qos1".to_owned());
        }
        let program = Program::ringbolt(self.server_flags.as_deref().unwrap_or_default());
        let server = ServerPlan {
            address: self.address.as_deref().map(|text| resolve(text, dialect)).transpose()?,
            pid: self.server_pid,
            ..ServerPlan::new(program, crate::cores::allowed()[0].to_string())
        };
        let transport = self.transport.transport(self.address.as_deref())?;
        Ok(Plan {
            trial: Trial::new(Job::Messages, server, Workload::new("crowd".to_owned(), dialect, transport)),
            clients: self.clients,
            at_once: if self.trickle.is_some() { self.clients } else { self.at_once },
            hold: if self.trickle.is_some() { Duration::ZERO } else { self.hold },
            trickle: self.trickle,
            patience: self.patience,
        })
    }
}
