//! Streams and consumers behind the JetStream API, and the log that makes them durable.
//!
//! Each shard has one [`Streams`]. It is given messages, notes of other shards and results of disk
//! operations, and acts through a [`Host`]. Every change of a stream is ordered, made durable, applied, and
//! only then acknowledged. See `docs/guides/streams.md` and `docs/reference/storage-format.md`.

#[doc(hidden)]
pub mod backup;
#[doc(hidden)]
pub mod sim;

mod account_info;
mod api;
mod archive;
mod budget;
mod catalogue;
mod cluster;
mod config;
mod consumer;
mod content;
mod counter;
mod cron;
mod engine;
mod error;
mod filter;
mod host;
mod index;
mod json;
mod machine;
mod node;
mod peer_message;
mod schedule;
mod scheduler;
mod settings;
mod store;
mod stream;
mod tiers;
mod time;
mod transform;
mod turn;
mod wall_clock;

pub use api::native::NativeBody;
pub use api::subjects::{is_request, response_kind};
pub use config::shared::is_name;
pub use consumer::lanes::GROUPS;
pub use content::{Content, DeliveryInfo, Response};
pub use engine::{RequestQueue, Streams};
pub use filter::covers;
pub use host::{ADVISED, Address, Asker, Gauges, Host, Incident, Incoming, Outgoing, Reach, StreamId};
pub use node::{ClusterGauges, ClusterSettings, FRAME_BYTES_MAX, Lane, NodeId, NodeLoad};
pub use peer_message::Listing;
pub use settings::{AccountLimits, BatchLimits, Settings, Sizes, SyncPolicy};
pub use store::disk::{Action, BLOCK_BYTES, Done, Failure, FileKind, FileName, Files, Operation, Tag};
pub use store::encryption::{Cipher, Keys};
pub use store::recovery::{Mode, Recovered, recover};
pub use store::root::{Root, open, open_with_keys};
pub use time::{Clock, Time, parse_duration};
pub use turn::without_headers;
