//! The flags of `crowd`.

use super::shared::resolve;
use super::transport::{Protocol, TransportArgs};
use crate::crowd::Plan;
use crate::dialect::Dialect;
use crate::launcher::{Program, ServerPlan};
use crate::trial::{Job, Trial};
use crate::workload::Workload;
use clap::Args;

#[derive(Args, Debug)]
pub struct CrowdArgs {
    #[command(flatten)]
    pub plan: Plan,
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
    pub fn trial(&self) -> Result<Trial, String> {
        let TransportArgs { dialect: protocol @ Protocol { dialect, .. }, ref security } = self.transport;
        if dialect == Dialect::MqttSessions {
            return Err("crowd does not support --dialect mqtt-sessions: use mqtt-qos1".to_owned());
        }
        let program = Program::ringbolt(self.server_flags.as_deref().unwrap_or_default());
        let server = ServerPlan {
            address: self.address.as_deref().map(|text| resolve(text, dialect)).transpose()?,
            pid: self.server_pid,
            ..ServerPlan::new(program, crate::cores::allowed()[0].to_string())
        };
        let transport = security.transport(protocol, self.address.as_deref())?;
        let workload = Workload { dialect, transport, ..Workload::named("crowd".to_owned()) };
        Ok(Trial::new(Job::Messages, server, workload))
    }
}
