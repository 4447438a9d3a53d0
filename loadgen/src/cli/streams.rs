//! The flags of `streams`, `streams-scale` and `streams-capacity`.

use super::given::{CONNECTION, Given, first_of};
use super::shared::{SharedArgs, StoreArgs, for_stores};
use super::transport::Protocol;
use crate::parse::{name_of, parse_time};
use crate::streams::Operation::{BatchFast, KvGet, KvPut, KvWatch, Replay, StreamConsume, StreamPublish};
use crate::streams::{self, Plan, Site};
use crate::trial::{Job, Trial};
use crate::workload::{Pacing, Sizes, Workload};
use clap::{Args, Parser, value_parser};
use ringbolt_driver::streams::Get;
use std::process::ExitCode;
use std::time::Duration;

/// Servers refuse a multi_last of more.
const MULTI_LAST_KEYS_MAX: u64 = 1024;

#[derive(Parser, Debug)]
#[command(mut_args(for_stores))]
pub struct StreamsArgs {
    #[command(flatten)]
    given: Given,
    #[command(flatten)]
    pub plan: Plan,
    /// Publishes or gets in flight per stream; 1 is synchronous [default: 1, without --rate]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1_000_000))]
    window: Option<u32>,
    /// Warm-up time before the measurement
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "500ms")]
    warm_up: Duration,
    /// Kill the server after about this long under load, restart it and verify all messages and acks
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "address")]
    pub crash_after: Option<Duration>,
    /// Number of crashes with --crash-after
    #[arg(long, value_name = "N", default_value_t = 10, requires = "crash_after")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    shared: SharedArgs,
}

/// A command that restarts its own server.
#[derive(Args, Debug)]
pub struct SiteArgs<P: Args> {
    #[command(flatten)]
    pub plan: P,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[derive(Args, Debug)]
pub struct CommonArgs {
    /// Payload size
    #[arg(long, value_name = "BYTES", default_value_t = 128)]
    #[arg(value_parser = value_parser!(u32).range(16..=1 << 20))]
    payload: u32,
    /// Measurement time
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "3s")]
    duration: Duration,
    #[command(flatten)]
    store: StoreArgs,
}

/// From `streams` and its flags, as one string.
pub fn read_streams(flags: &str) -> Result<Trial, String> {
    StreamsArgs::try_parse_from(flags.split_whitespace()).map_err(|error| error.to_string())?.trial()
}

impl StreamsArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let trial = self.trial()?;
        self.common.store.say_sync_time(&trial)?;
        if let Some(after) = self.crash_after {
            return streams::crash(&self.plan, &trial.workload, &self.common.site()?, after, self.rounds);
        }
        self.shared.output.conclude(&trial)
    }

    fn trial(&self) -> Result<Trial, String> {
        self.check()?;
        let CommonArgs { payload, duration, ref store } = self.common;
        let own = Workload {
            payload: Sizes::Fixed(payload as usize),
            pacing: Pacing::Closed { window: self.window.unwrap_or(1) },
            warm_up: self.warm_up,
            duration,
            ..Workload::named(name_of(self.plan.workload))
        };
        let job = Job::Streams(self.plan.clone());
        let mut trial = self.shared.trial(job, own, Protocol::NATS, &store.process, store.server()?)?;
        // Drivers would end their passes at different times, and the idle ones would lower the rate.
        let has_passes = matches!(self.plan.workload, StreamConsume | Replay) && !self.shared.is_open_loop();
        if trial.workload.driver_cores.len() > 1 && (self.plan.checkpoints || has_passes) {
            return Err("--driver-cores must be one core with --checkpoints, or to read in passes".to_owned());
        }
        if self.plan.checkpoints {
            trial.server.program.prefer("--admin", "127.0.0.1:0");
        }
        Ok(trial)
    }

    fn check(&self) -> Result<(), String> {
        let Plan { workload, batch, streams, messages, keys, subjects, get, checkpoints, .. } = self.plan;
        let (is_open, window) = (self.shared.is_open_loop(), u64::from(self.window.unwrap_or(1)));
        let (crashes, writes) = (self.crash_after.is_some(), matches!(workload, StreamPublish | KvPut));
        let reads = matches!(workload, StreamConsume | Replay | KvGet);
        let load = format!("{CONNECTION} rate ramp arrival find-max");
        self.given.refuse(&[
            (&load, crashes, "cannot be combined with --crash-after"),
            ("name prefix slo target out quiet", crashes, "cannot be combined with --crash-after"),
            (&load, checkpoints, "cannot be combined with --checkpoints"),
            (CONNECTION, self.common.store.nats_server.is_some(), "cannot be combined with --nats-server"),
            ("server-pid", self.shared.address.is_none(), "requires --address"),
            ("shard", self.shared.addresses().len() > 1, "requires a single --address"),
            ("subjects", subjects == 0, "must be at least 1"),
            ("subjects", subjects > 1 && workload != StreamPublish, "requires stream-publish"),
            ("message-ids crash-after", workload != StreamPublish, "requires stream-publish"),
            ("consumer", workload != StreamConsume, "requires stream-consume"),
            ("keys", self.plan.bucket_keys().is_none(), "requires kv-put, kv-get or kv-watch"),
            ("messages", !matches!(workload, StreamConsume | Replay), "requires stream-consume or replay"),
            ("get", workload != KvGet, "requires kv-get"),
            ("checkpoints", !writes, "requires stream-publish or kv-put"),
            ("streams", streams > 1 && !writes, "requires stream-publish or kv-put"),
            ("window", is_open, "and --rate exclude each other"),
            (
                "messages",
                is_open && workload == StreamConsume,
                "and --rate exclude each other: at a fixed rate, the stream starts empty",
            ),
        ])?;
        let mistakes = [
            ("--keys and --messages must be at least 1", keys == 0 || messages == 0),
            (
                "--rate does not apply to replay, which reads history: use stream-consume --consumer ordered",
                is_open && workload == Replay,
            ),
            ("--batch must not exceed --keys", workload == KvWatch && batch > keys),
            ("--batch must not exceed --window", !reads && !is_open && batch > window),
            ("servers acknowledge a fast --batch of at most 500", workload == BatchFast && batch > 500),
            ("--window must not exceed --keys", workload == KvWatch && window > keys),
            (
                "--get multi-last supports at most 1024 --keys",
                get == Get::MultiLast && keys > MULTI_LAST_KEYS_MAX,
            ),
        ];
        first_of(mistakes).map_or(Ok(()), |mistake| Err(mistake.to_owned()))
    }
}

impl CommonArgs {
    pub fn site(&self) -> Result<Site, String> {
        let [driver_core] = self.store.process.cores()?.1[..] else {
            return Err("--driver-cores must be one core in a run that restarts its server".to_owned());
        };
        let mut server = self.store.server()?;
        // The figures include what the metrics cost, and a crash test counts the checkpoints.
        server.program.prefer("--admin", "127.0.0.1:0");
        Ok(Site { server, driver_core, payload_bytes: self.payload as usize, duration: self.duration })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_that_does_not_fit_the_workload_is_named() {
        for flags in [
            "kv-put --batch 2",
            "replay --crash-after 1s",
            "kv-get --keys 0",
            "kv-watch --streams 2",
            "kv-put --subjects 2",
            "replay --message-ids",
        ] {
            let error = read_streams(&format!("streams {flags}")).expect_err(flags);
            assert_eq!(error.split(' ').next(), flags.split(' ').nth(1), "{error}");
        }
    }
}
