//! Flags of lanes and of groups that acknowledge.

use crate::parse::parse_lane;
use crate::workload::Members;
use clap::Args;
use ringbolt_protocol::command::Priority;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Delivery")]
pub struct DeliveryArgs {
    /// Priorities assigned to the subjects round-robin, such as critical,normal,background
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_lane)]
    pub lanes: Vec<Priority>,
    /// Tolerate lost messages, except in the highest-priority lane
    #[arg(long, requires = "lanes")]
    pub may_shed: bool,
    #[command(flatten)]
    pub members: Members,
}

impl DeliveryArgs {
    pub fn is_given(&self) -> bool {
        !self.lanes.is_empty() || self.members != Members::default()
    }
}
