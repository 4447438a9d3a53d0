//! Configuration in two stages. `sources` collects the text of each key from the file, the environment and
//! the flags. `read` turns that text into checked values. The table in `settings` drives both stages, the
//! help and the reference page.

mod cgroups;
mod cores;
mod error;
mod exposure;
mod limits;
mod link_access;
mod link_url;
mod links;
mod listener;
mod mqtt;
pub mod nats;
mod otlp;
mod parse;
mod placement;
mod read;
mod read_discovery;
mod read_gateways;
mod read_keys;
mod read_links;
mod read_otlp;
mod read_rates;
mod read_security;
mod read_streams;
mod read_tls;
mod resources;
mod sections;
mod security;
mod setting_properties;
pub mod settings;
mod shm;
pub mod sources;
pub(crate) mod text;
mod tls;
mod topology;
mod values;
mod websocket;

pub use cores::parse_cores;
pub use error::ConfigError;
pub use exposure::Exposure;
pub use link_url::LinkUrl;
pub use links::{DialOptions, Discovery, LeafKey, LeafSigner, Links, Multicast};
pub use listener::Listener;
pub use otlp::Otlp;
pub use placement::{ConnectionPlacement, Placement};
pub(crate) use read_keys::key_in_file;
pub use resources::{Resources, allowed_cores};
pub(crate) use resources::{address_limit, mapped_bytes};
pub use sections::Section;
pub use security::{AdminCredentials, AdminToken, Audit, GateSettings, Networks, Role, Security};
pub use sources::{Origin, Sources};
pub use tls::{ClientCertificates, HandshakeFirst, TlsSettings, TlsVersion};
pub use values::{
    Capture, Config, ConfigFile, Cookies, Labels, LogFormat, ShmSettings, StreamSettings, TRACED, WaitMode,
    WebSocket,
};
