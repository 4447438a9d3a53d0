//! The rows: one workload each, with the figure that is asked of it.

use crate::streams::Bound::{self, AtLeast, AtMost};
use Aim::{Always, Batches, Checkpoints, Disk, Lazy, LazySpinning};

/// What is compared with nats-server in a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Figure {
    /// CPU time of the server a delivered message.
    Cpu,
    P50,
    Rate,
    /// Server memory a connection.
    Memory,
}

/// What a row is to show of ringbolt, whose streams always sync. Each aim brings the systems that it needs.
#[derive(Clone, Copy, Debug)]
pub enum Aim {
    /// What batches of the native dialect gain. This has no target.
    Batches,
    /// So many times as good as nats-server by default.
    Lazy(f64),
    /// The same with `--wait latency`.
    LazySpinning(f64),
    /// Its figure by that of nats-server with `sync_interval: always`.
    Always(Bound),
    /// A p50 of at most 1.5 syncs of the disk and 30 µs.
    Disk,
    /// P99 during checkpoints at most so many times that outside them.
    Checkpoints(f64),
}

#[derive(Debug)]
pub struct Row {
    pub name: &'static str,
    pub about: &'static str,
    /// Flags of `ringbolt-loadgen`.
    pub flags: &'static str,
    pub figure: Figure,
    pub aims: &'static [Aim],
}

const fn row(
    name: &'static str,
    about: &'static str,
    flags: &'static str,
    figure: Figure,
    aims: &'static [Aim],
) -> Row {
    Row { name, about, flags, figure, aims }
}

#[rustfmt::skip]
pub const ROWS: &[Row] = &[
    row("request", "request and reply, 64 B, one pair",
        "--workload request -p 1 -s 1 --payload 64 --closed", Figure::P50, &[]),
    row("publish-16", "publish 16 B, no subscriber",
        "--workload sink -p 1 --payload 16 --closed --window 65536", Figure::Cpu, &[Batches]),
    row("pubsub-16", "1 to 1, 16 B",
        "-p 1 -s 1 --payload 16 --closed --window 16384", Figure::Cpu, &[Batches]),
    row("pubsub-4x4", "4 to 4 on 4 subjects, 128 B",
        "-p 4 -s 4 --payload 128 --closed --window 2048", Figure::Cpu, &[Batches]),
    row("pubsub-1k", "1 to 1, 1 KiB",
        "-p 1 -s 1 --payload 1024 --closed --window 1024", Figure::Cpu, &[]),
    row("pubsub-64k", "1 to 1, 64 KiB",
        "-p 1 -s 1 --payload 65536 --closed --window 32", Figure::Cpu, &[]),
    row("fanout-16", "1 to 16, 128 B",
        "--workload fanout -s 16 --payload 128 --closed --window 1024", Figure::Cpu, &[Batches]),
    row("fanout-1000", "1 to 1 000, 128 B",
        "--workload fanout -s 1000 --payload 128 --closed --window 128", Figure::Cpu, &[Batches]),
    row("open-20k", "20 000 msg/s, 8 to 8, 128 B, open loop",
        "-p 8 -s 8 --payload 128 --rate 20k", Figure::P50, &[]),
    row("open-100k", "100 000 msg/s, 8 to 8, 128 B, open loop",
        "-p 8 -s 8 --payload 128 --rate 100k", Figure::P50, &[]),
    row("wildcards", "10 000 wildcard subscriptions, subjects round-robin, 128 B",
        "-p 4 -s 10 -k 10000 --wildcard-share 1 --payload 128 --closed --window 1024", Figure::Cpu, &[]),
    row("load", "8 to 8, 128 B, 1 024 in flight per publisher",
        "-p 8 -s 8 --payload 128 --closed --window 1024", Figure::Cpu, &[]),
    row("overload", "8 to 8, 128 B, 65 536 in flight per publisher",
        "-p 8 -s 8 --payload 128 --closed --window 65536", Figure::Cpu, &[]),
    row("stalled", "1 to 16, 128 B, one subscriber never reads",
        "--workload fanout -s 16 --stalled 1 --payload 128 --closed --window 1024", Figure::Cpu, &[]),
    row("connect", "connect, subscribe, first message, 16 at a time",
        "--workload churn -p 16 --closed", Figure::Rate, &[]),
    row("idle", "8 002 connections with a subscription each, 10 msg/s among them",
        "-p 2 -s 8000 -k 8000 --payload 64 --rate 10", Figure::Memory, &[]),
    row("tls-128", "TLS, 1 to 1, 128 B, 1 MiB in flight",
        "--tls -p 1 -s 1 --payload 128 --closed --window 8192", Figure::Cpu, &[]),
    row("tls-128-deep", "TLS, 1 to 1, 128 B, 32 MiB in flight",
        "--tls -p 1 -s 1 --payload 128 --closed --window 225000", Figure::Cpu, &[]),
    row("tls-1k", "TLS, 1 to 1, 1 KiB",
        "--tls -p 1 -s 1 --payload 1024 --closed --window 1024", Figure::Cpu, &[]),
    row("tls-16k", "TLS, 1 to 1, 16 KiB",
        "--tls -p 1 -s 1 --payload 16384 --closed --window 64", Figure::Cpu, &[]),
    row("tls-fanout", "TLS, 1 to 16, 128 B",
        "--tls --workload fanout -s 16 --payload 128 --closed --window 1024", Figure::Cpu, &[]),
    row("tls-100k", "TLS, 100 000 msg/s, 8 to 8, 128 B, open loop",
        "--tls -p 8 -s 8 --payload 128 --rate 100k", Figure::Cpu, &[]),
    row("tls-request", "TLS, request and reply, 64 B, one pair",
        "--tls --workload request -p 1 -s 1 --payload 64 --closed", Figure::P50, &[]),
    row("tls-connect", "TLS, full handshake, subscribe, first message, 16 at a time",
        "--tls --workload churn -p 16 --closed", Figure::Cpu, &[]),
    row("production", "TLS, accounts, permissions, a mapping, trace headers, 1 000 subjects, 200 B to 64 KiB",
        "--production --tls --dialect nats -p 7 -s 8 -k 1000 --payload 200:70,2048:25,16384:4,65536:1 \
         --closed --window 128", Figure::Cpu, &[]),
    row("ws-128", "WebSocket, 1 to 1, 128 B, 1 MiB in flight",
        "--dialect ws+nats -p 1 -s 1 --payload 128 --closed --window 8192", Figure::Cpu, &[]),
    row("ws-128-deep", "WebSocket, 1 to 1, 128 B, 32 MiB in flight",
        "--dialect ws+nats -p 1 -s 1 --payload 128 --closed --window 225000", Figure::Cpu, &[]),
];

#[rustfmt::skip]
pub const STREAM_ROWS: &[Row] = &[
    row("async-500", "publish 128 B, 500 unacknowledged",
        "streams stream-publish --window 500", Figure::Rate, &[Lazy(6.0), Always(AtLeast(100.0))]),
    row("async-4000", "publish 128 B, 4 000 unacknowledged",
        "streams stream-publish --window 4000", Figure::Rate, &[Lazy(9.0), Always(AtLeast(100.0))]),
    row("async-ids", "publish 128 B to 1 000 subjects with message ids, 4 000 unacknowledged",
        "streams stream-publish --window 4000 --subjects 1000 --message-ids", Figure::Rate, &[Lazy(6.0)]),
    row("async-64k", "publish 64 KiB, 64 unacknowledged",
        "streams stream-publish --window 64 --payload 65536", Figure::Cpu, &[Lazy(1.5)]),
    row("batch-atomic", "atomic batches of 500 messages of 128 B, 8 in flight",
        "streams batch-atomic --batch 500 --window 4000", Figure::Rate, &[Lazy(3.0)]),
    row("batch-fast", "a fast batch, 128 B, an ack per 500, 4 000 unacknowledged",
        "streams batch-fast --batch 500 --window 4000", Figure::Rate, &[Lazy(3.0)]),
    row("streams-100", "100 streams, 10 unacknowledged each",
        "streams stream-publish --streams 100 --window 10",
        Figure::Rate, &[Lazy(6.0), Always(AtLeast(30.0))]),
    row("sync", "one synchronous publisher, 128 B",
        "streams stream-publish", Figure::P50, &[Always(AtMost(0.6)), Disk]),
    row("kv-put", "one put at a time, 1 000 keys",
        "streams kv-put", Figure::P50, &[Always(AtMost(0.6)), Disk]),
    row("pull-ack", "pull 500 at a time, each acknowledged",
        "streams stream-consume --messages 1M", Figure::Rate, &[Lazy(7.0)]),
    row("pull", "pull 500 at a time, no acks",
        "streams stream-consume --messages 1M --consumer pull-no-ack", Figure::Rate, &[Lazy(2.0)]),
    row("replay", "an ordered consumer reads a million messages",
        "streams replay --messages 1M", Figure::Rate, &[Lazy(2.0)]),
    row("kv-gets", "256 gets in flight, 1 000 keys",
        "streams kv-get --window 256", Figure::Rate, &[Lazy(9.0)]),
    row("kv-get", "one get at a time, 1 000 keys",
        "streams kv-get", Figure::P50, &[Lazy(2.0), LazySpinning(3.0)]),
    row("get-batch", "direct get, batches of 1 000 among 50 000 keys",
        "streams kv-get --get batch --batch 1000 --keys 50k", Figure::Rate, &[Lazy(2.0)]),
    row("multi-last", "direct get of the last values of 1 000 keys",
        "streams kv-get --get multi-last", Figure::Rate, &[Lazy(2.0)]),
    row("checkpoints", "one synchronous publisher, 128 B, during checkpoints and outside",
        "streams stream-publish --checkpoints", Figure::P50, &[Checkpoints(3.0)]),
    row("checkpoints-3k", "one synchronous publisher, 3 KiB, during large checkpoints and outside",
        "streams stream-publish --checkpoints --payload 3072", Figure::P50, &[Checkpoints(3.0)]),
];
