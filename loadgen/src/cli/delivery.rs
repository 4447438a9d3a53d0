//! Flags of lanes and of groups that acknowledge.

use crate::parse::{parse_lane, parse_share, parse_work};
use crate::workload::{GROUP, Members, WorkTime};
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
    /// Queue group and its options; members acknowledge in a group such as 'workers;ack;inflight=8'
    #[arg(long, value_name = "NAME", default_value = GROUP)]
    pub group: String,
    /// Processing time per message, such as 8ms or 4ms..12ms; a member handles one message at a time
    #[arg(long, value_name = "TIME", value_parser = parse_work, default_value = "0s")]
    pub work: WorkTime,
    /// Fraction of deliveries answered with -NAK; duplicates are then tolerated
    #[arg(long, value_name = "SHARE", value_parser = parse_share, default_value = "0")]
    pub nak: f64,
    /// Fraction of deliveries left unacknowledged; duplicates are then tolerated
    #[arg(long, value_name = "SHARE", value_parser = parse_share, default_value = "0")]
    pub silent: f64,
    /// Number of distinct Key header values, for a group such as 'workers;ack;key=Key'; the report counts
    /// how often a key moves to another member
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub keys: u32,
}

impl DeliveryArgs {
    pub fn is_given(&self) -> bool {
        !self.lanes.is_empty() || self.members() != Members::default()
    }

    pub fn members(&self) -> Members {
        Members {
            group: self.group.clone(),
            work: self.work,
            nak_share: self.nak,
            silent_share: self.silent,
            keys: self.keys,
        }
    }
}
