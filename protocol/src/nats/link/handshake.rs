//! The JSON of `INFO` and `CONNECT` between servers. Unknown fields are ignored, and defaults are omitted.

use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;

macro_rules! sparse_json {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $field:ident: $kind:ty,)* }) => {
        $(#[$about])*
        #[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name {
            $(
                $(#[$doc])*
                #[serde(skip_serializing_if = "is_default", deserialize_with = "null_as_default")]
                pub $field: $kind,
            )*
        }
    };
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(json: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(json)?.unwrap_or_default())
}

sparse_json! {
    /// Describes the sender or, in gossip, a third server.
    #[derive(Debug)]
    Info {
        server_id: String,
        server_name: String,
        version: String,
        /// The version of ringbolt. Empty for nats-server.
        ringbolt: String,
        /// The node id of a ringbolt server with clustered streams.
        stream_node: Option<u64>,
        proto: u32,
        host: String,
        port: u16,
        /// The URL of the route listener.
        ip: String,
        headers: bool,
        auth_required: bool,
        tls_required: bool,
        tls_verify: bool,
        max_payload: i64,
        jetstream: bool,
        domain: String,
        client_id: u64,
        nonce: String,
        cluster: String,
        /// The cluster name was generated.
        cluster_dynamic: bool,
        connect_urls: Vec<String>,
        ws_connect_urls: Vec<String>,
        native_connect_urls: Vec<String>,
        leafnode_urls: Vec<String>,
        /// Lame duck mode.
        ldm: bool,
        import: SubjectPermission,
        export: SubjectPermission,
        /// The sender understands origin clusters, and expects one in `LS-`.
        lnoc: bool,
        lnocu: bool,
        route_pool_size: i32,
        route_pool_idx: i32,
        /// The account that this connection is pinned to.
        route_account: String,
        route_acc_add_reqid: String,
        /// 1 asks the receiver not to announce the sender to its peers, and 2 to do so in any case.
        gossip_mode: u8,
        gateway: String,
        /// A hub answers `CONNECT` with another `INFO`, in which `connect_info` is set.
        info_on_connect: bool,
        connect_info: bool,
        remote_account: String,
    }
}

sparse_json! {
    /// The fields of an `INFO` that concern gateways and compression. They share one object with [`Info`].
    #[derive(Debug)]
    InfoExtension {
        /// The sender's gateway listener, and those of the whole cluster that `gateway` names.
        gateway_url: String,
        gateway_urls: Vec<String>,
        /// The sender knows the reply prefix `_GR_.`, and sends messages only where there is interest.
        gateway_nrp: bool,
        gateway_iom: bool,
        /// A [`GatewayCommand`] or 0, and its argument in base64.
        gateway_cmd: u8,
        gateway_cmd_payload: String,
        /// The name of a [`super::CompressionMode`].
        compression: String,
        /// A ringbolt server has streams, and has announced all those of its cluster on this gateway.
        has_streams: bool,
        streams_listed: bool,
        /// An operator has asked a ringbolt cluster to forget the streams of the cluster in `gateway`.
        forget_streams: bool,
        /// A ringbolt server has an MQTT listener.
        has_mqtt: bool,
    }
}

/// The meaning of an `INFO` that does not describe its sender.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GatewayCommand {
    /// It describes another cluster.
    Gossip = 1,
    /// The receiver is to send an account's messages only where there is interest. These two come in a pair.
    BeginInterest = 2,
    EndInterest = 3,
}

sparse_json! {
    #[derive(Debug)]
    SubjectPermission {
        allow: Option<Vec<String>>,
        deny: Vec<String>,
    }
}

sparse_json! {
    /// The login of the side that dialled.
    Connect {
        /// `echo`, `verbose` and `pedantic` are true if absent.
        echo: Option<bool>,
        verbose: Option<bool>,
        pedantic: Option<bool>,
        user: String,
        pass: String,
        auth_token: String,
        nkey: String,
        jwt: String,
        sig: String,
        /// A proxy's signature of the nonce.
        proxy_sig: String,
        tls_required: bool,
        headers: bool,
        /// The server id on a route, and the server name of a leaf node.
        name: String,
        server_id: String,
        version: String,
        /// The version of ringbolt. Empty for nats-server.
        ringbolt: String,
        stream_channel: Option<ChannelLogin>,
        protocol: u32,
        cluster: String,
        cluster_dynamic: bool,
        lnoc: bool,
        lnocu: bool,
        is_hub: bool,
        jetstream: bool,
        domain: String,
        /// Subjects that a leaf node does not want.
        deny_pub: Vec<String>,
        isolate: bool,
        remote_account: String,
        /// Set by a client or a gateway that dialled the wrong port.
        lang: String,
        gateway: String,
    }
}

/// Turns a connection to the route port of ringbolt into a channel for the frames of clustered streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChannelLogin {
    /// The sender's node id.
    pub node: u64,
    /// Identifies the channel. Among a server's connections with the same number, the one with the highest
    /// `serial` replaces the others.
    pub number: u32,
    pub serial: u64,
}

/// Omits the secrets, so that they stay out of logs.
impl fmt::Debug for Connect {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Connect").field("name", &self.name).finish_non_exhaustive()
    }
}
