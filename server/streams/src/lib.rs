//! Streams and consumers behind the JetStream API, and the log that makes them durable.
//!
//! Each shard has one [`Streams`]. It receives client messages, messages from other shards and the results of
//! disk operations, and sends all its output through a [`Host`]. Every change to a stream is ordered, made
//! durable, applied, and only then acknowledged. See `docs/guides/streams.md` and
//! `docs/reference/storage-format.md`.
//!
//! # Layers
//!
//! The modules are listed lowest first. A module imports only from the rows before its own.
//!
//! - `base`: errors, time, ids, encodings, settings and the disk interface.
//! - `config`: stream and consumer configurations, with their defaults and validation.
//! - `index`: a stream's messages, by sequence and by subject.
//! - `context`: what code may use during a turn, such as the host, the clock and the work budget.
//! - `consumer`: delivery, acknowledgement and redelivery.
//! - `machine`: a stream's deterministic state machine and its commands.
//! - `api`: parsing of JetStream API requests. `archive`: nats-server's snapshot format.
//! - `shard_message`: messages between the engines of different shards.
//! - `store`: the write-ahead log, checkpoints, segments and recovery.
//! - `cluster`: consensus, failure detection and request forwarding.
//! - `stream`: one running stream, with its queued requests, unapplied commands and replica.
//! - `engine`: all streams and volumes of a shard, and the entry points of [`Streams`].
//! - `backup`: the client side of online backup and restore. `sim`: support for simulators and benchmarks.

#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod sim;

mod api;
mod archive;
mod base;
mod cluster;
mod config;
mod consumer;
mod context;
mod engine;
mod index;
mod machine;
mod shard_message;
mod store;
mod stream;

#[doc(hidden)]
pub use api::own as own_api;
#[doc(hidden)]
pub use api::subjects::block_prefix;
pub use api::subjects::{is_request, response_kind};
pub use base::disk::{Action, BLOCK_BYTES, Done, Failure, FileKind, FileName, Files, Operation, Tag};
pub use base::filter::covers;
pub use base::headers::without_headers;
#[doc(hidden)]
pub use base::health::{Problem, Problems};
pub use base::node::{ClusterGauges, ClusterSettings, FRAME_BYTES_MAX, Lane, NodeId, NodeLoad};
pub use base::settings::{AccountLimits, BatchLimits, Settings, Sizes, SyncPolicy};
pub use base::time::{Clock, Time, parse_duration};
#[doc(hidden)]
pub use base::{balance, breaker, codes, group_protocol, mqtt_protocol, task_protocol, time::duration_text};
#[doc(hidden)]
pub use config::group_options::{GroupOptions, OrderedBy};
pub use config::native::NativeBody;
pub use config::shared::is_name;
#[doc(hidden)]
pub use consumer::job_acks::job_verb;
pub use consumer::lanes::GROUPS;
#[doc(hidden)]
pub use consumer::task_backlog::TaskBacklog;
#[doc(hidden)]
pub use context::block::{Block, BlockWriter};
pub use context::content::{Content, DeliveryInfo, Response};
#[doc(hidden)]
pub use context::host::PubAcks;
pub use context::host::{
    ADVISED, Address, Asker, Gauges, Host, Incident, Incoming, Outgoing, Reach, StreamId,
};
#[doc(hidden)]
pub use engine::{ConsumerReport, GroupReport, ReplicaCursor, ReplicaPage, ReplicaQuery, ReplicaReport};
#[doc(hidden)]
pub use engine::{LagReport, LeaderReports, SizeReport, StreamFigures, TaskReport};
pub use engine::{REPLICAS_HEADER, RequestQueue, Streams};
#[doc(hidden)]
pub use engine::{Refusal, Unresolved, WantedNodes};
pub use shard_message::Listing;
pub use store::encryption::{Cipher, Keys};
pub use store::recovery::{Mode, Recovered, recover};
pub use store::root::{Root, open, open_with_keys};
#[doc(hidden)]
pub use stream::mqtt::losses::Owner as MqttQueueOwner;
