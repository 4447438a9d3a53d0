//! Message tracing. The publisher's shard starts a trace, every shard records what it does with the message,
//! and the first shard publishes their parts as one report. Spans for OpenTelemetry are independent of this.

pub mod recording;
pub mod reports;
mod spans;
pub mod start;
mod traced_fan_out;
