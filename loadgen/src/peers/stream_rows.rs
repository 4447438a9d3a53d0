//! The rows of `peers --streams`, each with what ringbolt aims for.

use super::rows::Figure;
use crate::streams::Bound::{self, AtLeast, AtMost};
use Aim::{Always, Checkpoints, Disk, Lazy, LazySpinning};

/// Of ringbolt, which always syncs. They also decide who takes part in a row.
#[derive(Clone, Copy, Debug)]
pub enum Aim {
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
pub struct StreamRow {
    pub name: &'static str,
    pub about: &'static str,
    /// Of `ringbolt-loadgen`.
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
) -> StreamRow {
    StreamRow { name, about, flags, figure, aims }
}

#[rustfmt::skip]
pub const STREAM_ROWS: &[StreamRow] = &[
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
