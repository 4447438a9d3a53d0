//! The table of settings. Each row defines a TOML key, an environment variable, a flag, its help and its
//! entry in `docs/reference/settings.md`.

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The key in the TOML file.
    pub key: &'static str,
    /// The value placeholder shown in the help.
    pub value: &'static str,
    /// Empty if the setting is unset by default.
    pub default: &'static str,
    pub help: &'static str,
    pub rank: Rank,
    pub applied_by: AppliedBy,
    pub secrecy: Secrecy,
}

/// How prominently the reference shows a setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Rank {
    /// Many deployments set it, so the reference lists it first.
    Common,
    Normal,
    /// It tunes the implementation, and deployments rarely need it.
    Internal,
}

/// What makes a new value take effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AppliedBy {
    Reload,
    Restart,
}

/// Whether a value must be redacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Secrecy {
    Public,
    /// The value is a password, key or seed.
    Secret,
    /// The value has URLs, which are secret if they contain credentials.
    UrlLogin,
}

/// The key of the table that `print-config` shows in place of a secret.
pub const MASKED: &str = "masked";

/// Settings that share a heading in the help and the reference.
#[derive(Clone, Copy, Debug)]
pub struct Topic {
    pub title: &'static str,
    pub settings: &'static [Setting],
}

/// Rows have the form `key: "VALUE" = "default", Rank AppliedBy Secrecy, "Help.";`.
macro_rules! settings {
    ($($title:literal {
        $($key:ident: $value:literal = $default:literal, $($property:ident)+, $help:literal;)*
    })*) => {
        pub const SETTINGS: &[Setting] = &[$($(settings!(@row $key $value $default $help $($property)+),)*)*];
        pub const TOPICS: &[Topic] = &[$(Topic {
            title: $title,
            settings: &[$(settings!(@row $key $value $default $help $($property)+),)*],
        },)*];
    };
    (@row $key:ident $value:literal $default:literal $help:literal $rank:ident $by:ident $secrecy:ident) => {
        Setting {
            key: stringify!($key),
            value: $value,
            default: $default,
            help: $help,
            rank: Rank::$rank,
            applied_by: AppliedBy::$by,
            secrecy: Secrecy::$secrecy,
        }
    };
}

settings! {
    "Listeners" {
        nats: "ADDR|off" = "127.0.0.1:4222", Common Restart Public,
            "Listen address for NATS clients. Port 0 picks a free port.";
        nats_advertise: "ADDR" = "", Normal Restart Public,
            "HOST:PORT advertised to NATS clients. If unset, the listen address is advertised.";
        native: "ADDR|off" = "127.0.0.1:7700", Common Restart Public,
            "Listen address for native protocol clients. Port 0 picks a free port.";
        native_unix: "PATH" = "", Normal Restart Public,
            "Path of an additional Unix socket for native protocol clients.";
        native_unix_mode: "MODE" = "", Normal Restart Public,
            "File mode of the native_unix socket, in octal. Clients need write permission: 0660 admits the \
             server's group, and 0666 every user. If unset, it is 0600 where clients need certificates, and \
             otherwise the umask decides.";
        shm_bytes_max: "SIZE" = "auto", Normal Restart Public,
            "Shared memory for all clients of native_unix together. Further clients use the socket, and 0 \
             turns shared memory off. auto is an eighth of memory_bytes_max, in addition to it.";
        shm_ring_bytes: "SIZE" = "256KiB", Normal Restart Public,
            "Size of each of a shared-memory client's two rings: a power of two from 4KiB to 4MiB.";
        name: "TEXT" = "ringbolt", Common Restart Public,
            "Server name reported to clients.";
    }
    "Shards and scheduling" {
        cores: "LIST" = "", Common Restart Public,
            "CPU cores to run on, such as 0,1 or 0-3. Each core gets one shard, which always stays pinned \
             to it. If unset, shards start pinned to the available cores, and a shard releases its pin \
             while other programs compete for its core.";
        shards: "N" = "", Common Restart Public,
            "Number of shards (event-loop threads), from 1 to 128. It must match `cores` if both are set, \
             unless `oversubscribe` allows more. If neither is set, the server uses as many as the CPU \
             affinity mask, the cgroup CPU quota, memory and RLIMIT_MEMLOCK allow.";
        oversubscribe: "yes|no" = "no", Normal Restart Public,
            "Allow more `shards` than cores, which then share the cores in turn. This is for tests and \
             capacity planning: it adds milliseconds of latency. Use it with `wait = \"efficient\"`.";
        connection_placement: "POLICY" = "balanced", Normal Restart Public,
            "Which shard gets a new connection. `balanced` spreads connections evenly and spares busy \
             shards. `interrupt` prefers the shard on the CPU that receives the connection's packets, as \
             `ringbolt-tune irq` arranges them. `hash` leaves the choice to the kernel.";
        io: "BACKEND" = "auto", Normal Restart Public,
            "Kernel interface for network and disk I/O: `uring`, `epoll` or `auto`. `auto` uses io_uring if \
             it is available, and otherwise uses epoll and logs why.";
        wait: "MODE" = "balanced", Normal Restart Public,
            "How an idle shard waits for work. `latency` never sleeps and uses a whole core, `balanced` \
             spins while an answer is likely and then sleeps, `efficient` sleeps immediately.";
        turns: "LENGTH" = "auto", Internal Restart Public,
            "How much work a busy shard does per event-loop iteration. `short` lowers latency, `long` \
             lowers CPU time per message, `auto` uses short turns while an interactive client is \
             publishing.";
    }
    "Streams" {
        streams_directory: "PATH" = "", Common Restart Public,
            "Directory for stream storage. Setting it enables JetStream.";
        streams_sync: "always|os|TIME" = "always", Normal Restart Public,
            "When stream writes are synced to disk: `always` (before they are acknowledged), within a time \
             such as 2s, or `os` (left to the kernel).";
        streams_key_file: "PATH" = "", Normal Restart Public,
            "File with the key that encrypts stream storage, as one line of text. An existing store is \
             encrypted in the background, and never opens without a key again.";
        streams_key: "TEXT" = "", Normal Restart Secret,
            "The key itself, instead of `streams_key_file`.";
        streams_previous_key_file: "PATH" = "", Normal Restart Public,
            "File with the old key, for the one start that switches the store to a new key.";
        streams_previous_key: "TEXT" = "", Normal Restart Secret,
            "The old key itself, instead of `streams_previous_key_file`.";
        streams_cipher: "aes|chacha" = "aes", Normal Restart Public,
            "Cipher for newly written stream data: AES-256-GCM or ChaCha20-Poly1305. Needs a key.";
        streams_domain: "TEXT" = "", Normal Restart Public,
            "JetStream domain. The API is also served under `$JS.DOMAIN.API`.";
        streams_strict: "yes|no" = "yes", Normal Restart Public,
            "Reject JetStream API requests that contain unknown fields.";
        streams_memory_bytes_max: "SIZE" = "auto", Normal Restart Public,
            "Maximum total size of messages in memory streams. `auto` is the share of `memory_bytes_max` \
             reserved for streams.";
        streams_file_bytes_max: "SIZE" = "auto", Normal Restart Public,
            "Maximum total size of messages in file streams. `auto` is the size of the disk.";
        streams_ack_pending_max: "N" = "0", Normal Restart Public,
            "Largest `max_ack_pending` a consumer may set. 0 means no limit.";
        streams_request_batch_max: "N" = "0", Normal Restart Public,
            "Largest batch a pull request may ask for. 0 means no limit.";
        streams_batch_messages_max: "N" = "1000", Normal Restart Public,
            "Maximum number of messages in an atomic batch.";
        streams_batches_per_stream_max: "N" = "50", Normal Restart Public,
            "Maximum uncommitted atomic batches of one stream.";
        streams_batches_per_shard_max: "N" = "1000", Normal Restart Public,
            "Maximum uncommitted atomic batches on one shard.";
        streams_batch_timeout: "TIME" = "10s", Normal Restart Public,
            "Time without a message after which an atomic or fast batch is abandoned.";
        streams_duplicate_window_max: "TIME" = "", Normal Restart Public,
            "Longest `duplicate_window` a stream may set. If unset, there is no limit.";
    }
    "Cluster" {
        cluster: "ADDR|off" = "off", Common Restart Public,
            "Listen address for routes from the other nodes of a cluster, usually on port 6222.";
        cluster_name: "TEXT" = "", Common Reload Public,
            "Name of the cluster, the same on all nodes. If unset, the nodes agree on a generated name.";
        cluster_routes: "LIST" = "", Common Reload UrlLogin,
            "Nodes to connect to, as `[nats://][USER:PASSWORD@]HOST[:PORT]`. The other nodes are discovered \
             through them. The list may include this node.";
        cluster_dns: "LIST" = "", Normal Restart Public,
            "Names, as `HOST[:PORT]`, whose addresses are all dialled as routes. They are resolved every \
             two seconds.";
        cluster_multicast: "yes|no" = "no", Normal Restart Public,
            "Announce this node, and discover others, by UDP multicast on the local network.";
        cluster_multicast_group: "ADDR" = "239.255.42.99:8899", Normal Restart Public,
            "IPv4 multicast address and port for `cluster_multicast`.";
        cluster_multicast_key_file: "PATH" = "", Normal Restart Public,
            "File with the key that signs multicast announcements, the same on all nodes. Create it with \
             `keys new token`.";
        cluster_expected_nodes: "N" = "0", Normal Reload Public,
            "Nodes with streams that must be connected before they first form a cluster. Clustered streams \
             require it with `cluster_dns` or `cluster_multicast`.";
        cluster_advertise: "ADDR" = "", Normal Reload Public,
            "HOST:PORT at which other nodes reach the route listener, if it is behind NAT.";
        cluster_no_advertise: "yes|no" = "no", Normal Reload Public,
            "Do not tell clients the addresses of the nodes.";
        cluster_user: "TEXT" = "", Normal Reload Public,
            "User name that routes must present, and that this node presents.";
        cluster_password: "TEXT" = "", Normal Reload Secret,
            "Password of `cluster_user`. With a bcrypt hash, put the plain password in `cluster_routes`.";
        cluster_pool_size: "N" = "3", Normal Reload Public,
            "Connections to each node, over which the accounts are spread. 0 uses one connection for \
             everything.";
        cluster_accounts: "LIST" = "", Normal Reload Public,
            "Accounts with a dedicated connection to each node, in addition to the system account.";
        cluster_import_allow: "LIST" = "", Normal Reload Public,
            "Subjects that this node accepts from routes. If unset, it accepts all.";
        cluster_import_deny: "LIST" = "", Normal Reload Public,
            "Subjects that this node does not accept from routes.";
        cluster_export_allow: "LIST" = "", Normal Reload Public,
            "Subjects that this node sends over routes. If unset, it sends all.";
        cluster_export_deny: "LIST" = "", Normal Reload Public,
            "Subjects that this node does not send over routes.";
        cluster_connect_retries: "N" = "0", Normal Reload Public,
            "Further attempts to reach a discovered node. Nodes in `cluster_routes` are retried for ever.";
        cluster_connect_backoff: "yes|no" = "no", Normal Reload Public,
            "Double the delay between attempts to reach a node, from 1 up to 30 seconds.";
        cluster_compression: "MODE" = "accept", Normal Reload Public,
            "Compression of routes: `off`, `accept` (if the peer asks), `s2_fast`, `s2_better`, `s2_best`, \
             `s2_uncompressed`, or `s2_auto` (by the round trip).";
        cluster_compression_thresholds: "LIST" = "10ms,50ms,100ms", Normal Reload Public,
            "With `s2_auto`, the longest round trips for no compression, `s2_fast` and `s2_better`. 0 skips \
             a level.";
        cluster_hello_timeout: "TIME" = "5s", Normal Reload Public,
            "Time allowed for each step of connecting a route.";
        cluster_ping_interval: "TIME" = "5s", Normal Reload Public,
            "Interval between pings on a route.";
        cluster_ping_outstanding_max: "N" = "2", Normal Reload Public,
            "Unanswered pings after which a route is closed.";
        cluster_send_stall_time_max: "TIME" = "", Normal Reload Public,
            "Overrides `send_stall_time_max` for routes.";
        cluster_tls_known_urls: "yes|no" = "no", Normal Reload Public,
            "Accept a route only if the peer's certificate is valid for a host in `cluster_routes` or \
             `cluster_dns`.";
        cluster_tls_insecure: "yes|no" = "no", Normal Reload Public,
            "Do not verify the certificates of dialled nodes. For tests only.";
        cluster_streams: "shared|local" = "shared", Normal Restart Public,
            "With `shared`, the nodes that have streams serve them together and can replicate them. Each \
             needs `name` and `cluster_name`. With `local`, this node keeps the only copy of its streams: \
             use that if no other node has any.";
        cluster_election_timeout: "TIME" = "150ms", Normal Restart Public,
            "A replica starts an election after one to two times this long without its leader, plus 1.1s \
             while the leader's node is still connected. From 100ms to 1m. Use the same value on all nodes, \
             at least ten times their round-trip time.";
        cluster_catch_up_rate: "SIZE" = "256MiB", Normal Restart Public,
            "Bytes per second at which this node copies replicas that are new or far behind, for all streams \
             together. From 1MiB to 1024GiB. A stream that grows faster stays behind until it slows down.";
        cluster_unique_tag: "TEXT" = "", Normal Restart Public,
            "Tag prefix, such as `az:`. The replicas of a stream must be on nodes that differ in this tag.";
        server_tags: "LIST" = "", Normal Restart Public,
            "Tags of this node, which a stream's `placement` can require.";
        zone: "TEXT" = "", Normal Restart Public,
            "Failure domain of this node. Replicas are spread over zones. If unset, it is taken from a tag \
             `az:NAME` or `zone:NAME`.";
    }
    "Gateways" {
        gateway: "ADDR|off" = "off", Normal Restart Public,
            "Listen address for gateways from other clusters, usually on port 7222. It needs `cluster_name`.";
        gateway_advertise: "ADDR" = "", Normal Reload Public,
            "HOST:PORT at which other clusters reach this listener, if it is behind NAT.";
        gateway_user: "TEXT" = "", Normal Reload Public,
            "User name that gateways must present, and that this server presents if a URL has none.";
        gateway_password: "TEXT" = "", Normal Reload Secret,
            "Password of `gateway_user`. With a bcrypt hash, put the plain password in the URLs.";
        gateway_reject_unknown: "yes|no" = "no", Normal Reload Public,
            "Neither accept nor dial a cluster that is not configured.";
        gateway_connect_retries: "N" = "0", Normal Reload Public,
            "Further attempts to reach a discovered cluster. Configured ones are retried for ever.";
        gateway_connect_backoff: "yes|no" = "no", Normal Reload Public,
            "Double the delay between attempts, from 1 up to 30 seconds.";
        gateway_hello_timeout: "TIME" = "5s", Normal Reload Public,
            "Time allowed for each step of connecting a gateway.";
        gateway_ping_interval: "TIME" = "5s", Normal Reload Public,
            "Interval between pings on a gateway.";
        gateway_ping_outstanding_max: "N" = "2", Normal Reload Public,
            "Unanswered pings after which a gateway is closed.";
        gateway_send_stall_time_max: "TIME" = "", Normal Reload Public,
            "Overrides `send_stall_time_max` for gateways.";
        gateway_tls_known_urls: "yes|no" = "no", Normal Reload Public,
            "Accept a gateway only if the peer's certificate is valid for the host of a configured gateway.";
        gateway_tls_insecure: "yes|no" = "no", Normal Reload Public,
            "Do not verify the certificates of dialled clusters. Use it only for tests.";
        gateway_remote_name: "TEXT" = "", Normal Reload Public,
            "Name of another cluster to connect to. The others are discovered through it, or are listed in \
             `[[gateway_remotes]]` tables. An entry with this cluster's own name is skipped.";
        gateway_remote_urls: "LIST" = "", Normal Reload UrlLogin,
            "Gateway listeners of that cluster, as `[USER:PASSWORD@]HOST[:PORT]`.";
        gateway_remote_tls: "yes|no" = "no", Normal Reload Public,
            "Dial that cluster with the `tls_` keys of its table, not with the listener's. Setting one of \
             those keys implies it.";
        gateway_remote_tls_insecure: "yes|no" = "no", Normal Reload Public,
            "Do not verify the certificates of that cluster. Use it only for tests.";
    }
    "Leaf node listener" {
        leaf: "ADDR|off" = "off", Normal Restart Public,
            "Listen address for leaf nodes, usually on port 7422. It also enables the path /leafnode on the \
             WebSocket listener.";
        leaf_advertise: "ADDR" = "", Normal Reload Public,
            "HOST:PORT at which leaf nodes reach this listener, if it is behind NAT.";
        leaf_no_advertise: "yes|no" = "no", Normal Reload Public,
            "Do not tell leaf nodes the addresses of the cluster's other leaf listeners.";
        leaf_user: "TEXT" = "", Normal Reload Public,
            "User name that leaf nodes must present. Without this, `leaf_nkey` or `[[leaf_users]]` tables, \
             they log in like clients.";
        leaf_password: "TEXT" = "", Normal Reload Secret,
            "Password of `leaf_user`, plain or as a bcrypt hash.";
        leaf_nkey: "TEXT" = "", Normal Reload Public,
            "Public nkey that leaf nodes must sign with.";
        leaf_account: "TEXT" = "", Normal Reload Public,
            "Account of `leaf_user` or `leaf_nkey`. If unset, it is the global account.";
        leaf_proxy_keys: "LIST" = "", Normal Reload Public,
            "Public nkeys of the proxies whose signature (`proxy_sig`) in a leaf node's login is trusted.";
        leaf_proxy_required: "yes|no" = "no", Normal Reload Public,
            "Accept only leaf nodes that connect through such a proxy. In a `[[leaf_users]]` table, \
             `proxy_required` applies to that user.";
        leaf_min_version: "VERSION" = "", Normal Reload Public,
            "Oldest nats-server version that a leaf node may report, such as 2.10.0.";
        leaf_isolate: "yes|no" = "no", Normal Reload Public,
            "Do not pass the subscriptions of one leaf node to another.";
        leaf_compression: "MODE" = "s2_auto", Normal Reload Public,
            "Compression of accepted leaf connections, with the modes of `cluster_compression`.";
        leaf_compression_thresholds: "LIST" = "10ms,50ms,100ms", Normal Reload Public,
            "With `s2_auto`, the longest round trips for no compression, `s2_fast` and `s2_better`. 0 skips \
             a level.";
        leaf_hello_timeout: "TIME" = "5s", Normal Reload Public,
            "Time a leaf node has to log in.";
        leaf_ping_interval: "TIME" = "5s", Normal Reload Public,
            "Interval between pings on accepted and dialled leaf connections.";
        leaf_ping_outstanding_max: "N" = "2", Normal Reload Public,
            "Unanswered pings after which a leaf connection is closed.";
        leaf_send_stall_time_max: "TIME" = "", Normal Reload Public,
            "Overrides `send_stall_time_max` for leaf connections.";
    }
    "Leaf node remote" {
        leaf_default_domains: "LIST" = "", Normal Reload Public,
            "JetStream domain that the clients of an account without local streams reach if they name none, \
             as ACCOUNT=DOMAIN pairs. The global account is `$G`. An empty domain, set on both sides, passes \
             the JetStream API over leaf connections unchanged.";
        leaf_remote_urls: "LIST" = "", Normal Reload UrlLogin,
            "Hub to connect to as a leaf node, as `[SCHEME://][USER:PASSWORD@]HOST[:PORT]` or with \
             `TOKEN@`. The schemes are nats, tls, ws and wss. Several URLs are alternatives. For more hubs \
             or accounts, use `[[leaf_remotes]]` tables.";
        leaf_remote_account: "TEXT" = "", Normal Reload Public,
            "Local account that is joined to the hub. If unset, it is the global account.";
        leaf_remote_credentials_file: "PATH" = "", Normal Reload Public,
            "File with a user JWT and its seed, or with only an nkey seed. It is read at each connect.";
        leaf_remote_seed: "TEXT" = "", Normal Reload Secret,
            "Nkey seed to log in to the hub with.";
        leaf_remote_tls: "yes|no" = "no", Normal Reload Public,
            "Use TLS even if neither the URL nor the hub asks for it.";
        leaf_remote_ca_file: "PATH" = "", Normal Reload Public,
            "CA certificates (PEM) used to verify the hub, in place of the system's. Setting this requires \
             TLS.";
        leaf_remote_cert_file: "PATH" = "", Normal Reload Public,
            "Certificate chain (PEM) to present to the hub. Setting this requires TLS.";
        leaf_remote_key_file: "PATH" = "", Normal Reload Public,
            "Private key (PEM) of `leaf_remote_cert_file`.";
        leaf_remote_tls_insecure: "yes|no" = "no", Normal Reload Public,
            "Do not verify the hub's certificate. For tests only.";
        leaf_remote_deny_imports: "LIST" = "", Normal Reload Public,
            "Subjects that are not accepted from the hub. As in nats-server, they are not sent to it either.";
        leaf_remote_deny_exports: "LIST" = "", Normal Reload Public,
            "Subjects that are not sent to the hub.";
        leaf_remote_hub: "yes|no" = "no", Normal Reload Public,
            "Act as the hub of the connection although this server dials it.";
        leaf_remote_isolate: "yes|no" = "no", Normal Reload Public,
            "Do not send the subscriptions of other leaf nodes over the connection.";
        leaf_remote_request_isolation: "yes|no" = "no", Normal Reload Public,
            "Ask the hub not to send the subscriptions of its other leaf nodes.";
        leaf_remote_no_randomize: "yes|no" = "no", Normal Reload Public,
            "Try the URLs in the order given.";
        leaf_remote_ignore_discovered: "yes|no" = "no", Normal Reload Public,
            "Do not fail over to addresses that the hub announces.";
        leaf_remote_migrate_delay: "TIME" = "", Normal Reload Public,
            "Time without the hub after which this node lets other nodes lead the account's replicated \
             streams. If unset, it keeps them.";
        leaf_remote_reconnect: "TIME" = "1s", Normal Reload Public,
            "Delay before the hub is dialled again.";
        leaf_remote_compression: "MODE" = "s2_auto", Normal Reload Public,
            "Compression of the connection, with the modes of `cluster_compression`. It does not apply to \
             WebSocket.";
        leaf_remote_compression_thresholds: "LIST" = "10ms,50ms,100ms", Normal Reload Public,
            "With `s2_auto`, the longest round trips for no compression, `s2_fast` and `s2_better`. 0 skips \
             a level.";
        leaf_remote_dial_timeout: "TIME" = "2s", Normal Reload Public,
            "Time allowed for the TCP connection to one address of the hub.";
        leaf_remote_hello_timeout: "TIME" = "5s", Normal Reload Public,
            "Time allowed for each answer of the hub while connecting.";
        leaf_remote_proxy: "URL" = "", Normal Reload UrlLogin,
            "HTTP proxy to tunnel through, as `http://[USER:PASSWORD@]HOST:PORT`.";
        leaf_remote_no_masking: "yes|no" = "no", Normal Reload Public,
            "Ask a WebSocket hub to accept unmasked frames, which saves CPU time.";
        leaf_remote_disabled: "yes|no" = "no", Normal Reload Public,
            "Do not connect to the hub. A reload can enable the remote later.";
    }
    "WebSocket" {
        websocket: "ADDR|off" = "off", Common Restart Public,
            "Listen address for WebSocket clients. Port 0 picks a free port. Clients use the NATS protocol \
             by default. The subprotocol `ringbolt` or the path /native selects the native protocol, if a \
             native listener is enabled.";
        websocket_advertise: "ADDR" = "", Normal Restart Public,
            "HOST:PORT advertised to NATS clients that use WebSocket. If unset, the listen address is \
             advertised.";
        websocket_origins: "LIST" = "same", Normal Restart Public,
            "Browser origins allowed to connect: `https://HOST[:PORT]`, `same` (the origin must match the \
             Host header) or `*` (any). If `same` is combined with origins, both checks apply. Without \
             TLS, `same` alone needs a Host that is localhost, an IP address or this server's name.";
        websocket_handshake_timeout: "TIME" = "5s", Normal Restart Public,
            "Time allowed for the HTTP upgrade request, counted from when the server starts reading it. \
             `hello_timeout` applies at the same time.";
        websocket_hello_timeout: "TIME" = "", Normal Restart Public,
            "Overrides `hello_timeout` for WebSocket clients.";
        websocket_ping_interval: "TIME" = "", Normal Restart Public,
            "Overrides `ping_interval` for WebSocket clients.";
        websocket_compression: "yes|no" = "no", Normal Restart Public,
            "Compress messages for WebSocket clients that offer permessage-deflate.";
        websocket_demo: "yes|no" = "no", Normal Restart Public,
            "Serve the browser client at /ringbolt.js and a demo page at /demo on the WebSocket listener.";
    }
    "MQTT" {
        mqtt: "ADDR|off" = "off", Common Restart Public,
            "Listen address for MQTT clients. Port 0 picks a free port. It also enables the \
             path /mqtt on the WebSocket listener.";
        mqtt_in_flight_max: "COUNT" = "1000", Normal Restart Public,
            "Maximum unacknowledged QoS 1 and 2 deliveries per client, up to 16000. A version 5 client can \
             ask for fewer.";
        mqtt_queued_max: "COUNT" = "", Normal Restart Public,
            "Delete an offline session or an unused shared subscription, with its messages, once more than \
             this many wait for it.";
        mqtt_queued_percent: "PERCENT|auto" = "auto", Normal Restart Public,
            "Share of the available storage at which the longest queues of an account are full. auto is 50. \
             With 100, they may fill the store.";
        mqtt_queue_full: "refuse|drop" = "refuse", Normal Restart Public,
            "What a full queue does: refuse the publishers of the messages that it needs, or drop messages \
             that were acknowledged.";
        mqtt_session_expiry_max: "TIME" = "8760h", Normal Restart Public,
            "Longest time that a session is kept after its connection has closed. It is also the lifetime \
             of persistent 3.1.1 sessions.";
        mqtt_replicas: "COUNT|auto" = "auto", Normal Restart Public,
            "Replicas of an account's stream `$MQTT` when it is created. `auto` is 3 in a cluster.";
        mqtt_domain: "NAME" = "", Normal Restart Public,
            "JetStream domain of the hub that keeps the MQTT sessions of this leaf node.";
        mqtt_await_store: "auto|yes|no" = "auto", Normal Restart Public,
            "On a server without streams, acknowledge a QoS 1 or 2 message only once the other servers' \
             stores have it. auto does so with routes, gateways or a ringbolt hub. Set no if there is no \
             store. If there is one, no lets publishers go on in an outage, and a restart loses their \
             messages.";
        mqtt_store_timeout: "TIME" = "30s", Normal Restart Public,
            "Time that an MQTT client waits for an unavailable stream before it is disconnected.";
        mqtt_hello_timeout: "TIME" = "", Normal Restart Public,
            "Overrides `hello_timeout` for MQTT clients.";
        mqtt_ack_wait: "TIME" = "", Normal Restart Public,
            "Time after which a connected MQTT 3.1 or 3.1.1 client gets an unacknowledged message again. \
             Without it, and in version 5, that happens only after a reconnect.";
        mqtt_qos2: "yes|no|publish|subscribe" = "yes", Normal Restart Public,
            "Where QoS 2 is allowed. Otherwise a publish closes the connection, and a subscription is \
             granted QoS 1.";
    }
    "TLS" {
        tls_cert_file: "LIST" = "", Common Reload Public,
            "Server certificate chains (PEM). Setting this enables TLS. With several files, the client's \
             handshake determines which one is used.";
        tls_key_file: "LIST" = "", Common Reload Public,
            "Private keys (PEM) of the certificates. List them in the order of `tls_cert_file`.";
        tls_ca_file: "PATH" = "", Normal Reload Public,
            "CA certificates (PEM) used to verify client certificates.";
        tls_crl_file: "PATH" = "", Normal Reload Public,
            "Certificate revocation lists that client certificates are checked against.";
        tls_verify: "no|yes|map" = "no", Normal Reload Public,
            "Require client certificates: `no`, `yes`, or `map`, which also takes the user name from the \
             certificate.";
        tls_pinned_keys: "LIST" = "", Normal Reload Public,
            "SHA-256 digests (hex) of the allowed client public keys (SPKI). Clients with other keys are \
             disconnected.";
        tls_timeout: "TIME" = "5s", Normal Reload Public,
            "Time allowed for the TLS handshake, counted from when the server starts handling the \
             connection.";
        tls_min_version: "VERSION" = "1.2", Normal Reload Public,
            "Minimum TLS version: 1.2 or 1.3. The native listener always requires 1.3.";
        tls_cipher_suites: "LIST" = "", Normal Reload Public,
            "TLS 1.2 cipher suites in order of preference. If unset, all supported suites are enabled.";
        tls_curves: "LIST" = "", Normal Reload Public,
            "Key exchange groups in order of preference. If unset, the server uses X25519MLKEM768, X25519, \
             CurveP256 and CurveP384. SecP256r1MLKEM768 is also supported.";
        tls_handshake_first: "no|yes|auto|TIME" = "no", Normal Reload Public,
            "Expect NATS clients to start TLS before the server sends INFO: `no`, `yes`, or a time to wait \
             for the handshake before falling back to sending INFO first (`auto` is 50ms).";
        tls_nats: "required|optional" = "required", Normal Reload Public,
            "TLS on the NATS listener when a certificate is configured: `required` or `optional`.";
        tls_native: "required|off" = "required", Normal Restart Public,
            "TLS on the native listener when a certificate is configured: `required` or `off`.";
        tls_websocket: "required|off" = "required", Normal Restart Public,
            "TLS on the WebSocket listener when a certificate is configured: `required` or `off`.";
        tls_mqtt: "auto|required|off" = "auto", Normal Restart Public,
            "TLS on the MQTT listener. `auto` requires it if a certificate is configured. An `[mqtt_tls]` \
             table gives the listener its own certificates.";
        tls_admin: "required|off" = "off", Normal Restart Public,
            "TLS on the admin listener: `required` or `off`.";
        tls_cluster: "auto|required|off" = "auto", Normal Restart Public,
            "Mutual TLS on routes, which needs `tls_ca_file`. `auto` requires it if a certificate is \
             configured. A `[cluster_tls]` table gives routes their own certificates.";
        tls_gateway: "auto|required|off" = "auto", Normal Restart Public,
            "Mutual TLS on gateways, like `tls_cluster`. A `[gateway_tls]` table gives them their own \
             certificates.";
        tls_leaf: "auto|required|off" = "auto", Normal Restart Public,
            "TLS on the leaf node listener. `auto` requires it if a certificate is configured. A \
             `[leaf_tls]` table gives the listener its own certificates.";
        tls_watch: "TIME|off" = "10s", Normal Restart Public,
            "How often certificate, key and CRL files are checked for changes and reloaded. SIGHUP also \
             reloads them.";
        tls_handshake_threads: "N|auto" = "auto", Normal Restart Public,
            "Worker threads for TLS handshakes. With 0, handshakes run on the shards. `auto` is one thread \
             per core that has no shard, up to 4 or a quarter of the cores.";
        tls_handshakes_per_second_max: "N" = "0", Normal Reload Public,
            "Maximum TLS handshakes per second from NATS clients. Further clients receive an error and are \
             disconnected. 0 means no limit.";
    }
    "Authentication and audit" {
        access_file: "PATH" = "", Common Reload Public,
            "File with users, accounts and permissions. It uses nats.conf syntax and may contain \
             `authorization`, `accounts`, `operator`, `resolver` and `oidc`. If unset, clients need no \
             credentials and have all permissions.";
        open: "yes|no" = "no", Common Reload Public,
            "Allow unauthenticated clients from other hosts. With `no`, a client listener on a non-loopback \
             address requires `access_file` or `tls_verify`, and with either of those, links and monitoring \
             pages require a credential on loopback too.";
        auth_plaintext: "yes|no" = "no", Normal Reload Public,
            "Allow clients on other hosts to send passwords and tokens without TLS.";
        core_dumps: "yes|no" = "no", Normal Restart Public,
            "Allow core dumps, and tracing or profiling by the same user, even when the server holds keys, \
             passwords or tokens.";
        audit_file: "PATH" = "", Normal Restart Public,
            "File that security events are appended to as JSON lines. SIGUSR1 reopens it. Requires \
             `audit_key_file`.";
        audit_key_file: "PATH" = "", Normal Restart Public,
            "Key that authenticates the audit log, created with `keys new audit`. The server overwrites it \
             as the key advances, so keep a copy of the original on another host for `audit verify`.";
        audit_full: "POLICY" = "count", Normal Restart Public,
            "Action while audit events cannot be written: `count` counts the lost events, `refuse` also \
             refuses new connections.";
    }
    "Proxies and per-address limits" {
        proxy_trusted: "LIST" = "", Normal Restart Public,
            "Addresses and networks of proxies whose PROXY protocol and X-Forwarded-For headers are \
             trusted.";
        proxy_protocol: "LIST" = "", Normal Restart Public,
            "Listeners on which trusted proxies must send a PROXY protocol header (v1 or v2): `native`, \
             `nats`, `websocket`, `mqtt`.";
        trusted_addresses: "LIST" = "127.0.0.0/8,::1", Normal Restart Public,
            "Addresses and networks exempt from `connections_per_second_max` and the `address_*` limits. \
             Also accepts `*` (all) or `none`.";
        connections_per_second_max: "N" = "5000", Normal Restart Public,
            "Maximum new connections per second from all untrusted addresses together. Bursts of ten times \
             this number are allowed. 0 means no limit.";
        address_connections_max: "N" = "1024", Normal Restart Public,
            "Maximum open connections per client address. In all per-address limits an IPv6 /64 counts as \
             one address, and a /48 gets 16 times the limit. 0 means no limit.";
        address_connections_per_second_max: "N" = "100", Normal Restart Public,
            "Maximum new connections per second per client address. Bursts of ten times this number are \
             allowed. 0 means no limit.";
        address_unadmitted_max: "N" = "64", Normal Restart Public,
            "Maximum connections per client address that have not finished the handshake and login. 0 means \
             no limit.";
        address_failures_per_minute_max: "N" = "10", Normal Restart Public,
            "Maximum failed logins per minute per client address. Further logins from that address are \
             rejected without being checked. 0 means no limit.";
        address_requests_per_second_max: "N" = "50", Normal Restart Public,
            "Maximum admin API requests per second per client address. Further requests get status 429. 0 \
             means no limit.";
    }
    "Rate limits" {
        messages_per_second_max: "LIST" = "", Normal Reload Public,
            "Maximum published messages per second, as SCOPE=N pairs such as \
             connection=1000,account:ORDERS=50000. The scopes are `connection`, `user`, `account`, \
             `server`, `user:NAME` and `account:NAME`. 0 or unset means no limit.";
        bytes_per_second_max: "LIST" = "", Normal Reload Public,
            "Maximum published header and payload bytes per second, as SCOPE=SIZE pairs such as \
             connection=1MiB. It takes the same scopes as `messages_per_second_max`.";
        subscription_changes_per_second_max: "N" = "0", Normal Reload Public,
            "Maximum subscribe and unsubscribe operations per second per connection. Further operations are \
             delayed. 0 means no limit.";
        rate_burst: "TIME" = "1s", Normal Reload Public,
            "Burst size of the rate limits, as a time: with 2s, two seconds' worth of traffic may arrive at \
             once.";
        rate_exceeded: "POLICY" = "pause", Normal Reload Public,
            "Action when a publisher exceeds a rate limit: `pause` reading from it, `drop` the message, or \
             `close` the connection.";
    }
    "Client limits" {
        connections_max: "N|auto" = "auto", Normal Restart Public,
            "Maximum connections per shard, up to 1000000. `auto` divides 131072 among the shards, or one \
             per 4 KiB of `memory_bytes_max` if that is fewer, and gives each at least 16384. The \
             open-file limit may lower it.";
        nats_connections_max: "N" = "131072", Normal Reload Public,
            "Maximum NATS client connections across all shards.";
        subscriptions_max: "N" = "65536", Normal Reload Public,
            "Maximum subscriptions per connection.";
        nats_headers: "yes|no" = "yes", Normal Restart Public,
            "Let NATS clients send and receive headers. JetStream needs them.";
        nats_pattern_tokens_max: "N" = "65536", Normal Reload Public,
            "Maximum tokens in the subject of a NATS subscription.";
        interned_subjects_max: "N" = "4096", Normal Restart Public,
            "Maximum subjects a native connection may intern (refer to by number).";
        payload_bytes_max: "SIZE" = "1MiB", Common Reload Public,
            "Maximum message payload size.";
        control_line_bytes_max: "SIZE" = "4KiB", Normal Reload Public,
            "Maximum length of the arguments in a NATS protocol line, such as the subject and reply subject \
             or the CONNECT options.";
    }
    "Timeouts and shutdown" {
        hello_timeout: "TIME" = "5s", Normal Reload Public,
            "Time a client has to finish its handshake and login after the connection is accepted.";
        ping_interval: "TIME" = "30s", Normal Reload Public,
            "Idle time after which the server pings a client.";
        ping_outstanding_max: "N" = "2", Normal Reload Public,
            "Unanswered pings after which a client is disconnected.";
        drain_time_max: "TIME" = "10s", Normal Restart Public,
            "Time limit for a graceful shutdown. Remaining connections are then closed.";
        lame_duck_grace: "TIME" = "10s", Normal Reload Public,
            "Delay between announcing lame duck mode (SIGUSR2) to clients and disconnecting the first \
             client.";
        lame_duck_time: "TIME" = "2m", Normal Reload Public,
            "Period over which lame duck mode disconnects clients, after `lame_duck_grace`.";
    }
    "Delivery" {
        outbox_bytes_max: "SIZE" = "64MiB", Normal Reload Public,
            "Maximum bytes queued for one connection (its outbox) before the `slow_consumer` policy \
             applies.";
        slow_consumer: "POLICY" = "hold", Common Reload Public,
            "Policy for a subscriber that cannot keep up: `hold` (slow its publishers briefly, and \
             disconnect it if its outbox still fills), `disconnect`, `drop-oldest`, `drop-newest` or \
             `pause-publisher`. A subscription may choose its own policy.";
        slow_consumer_by_subject: "LIST" = "", Normal Reload Public,
            "Slow consumer policies by subject, such as `metrics.>=drop-oldest,audit.*=pause-publisher`. \
             The first matching pattern applies.";
        pause_publisher_by_clients: "yes|no" = "no", Normal Reload Public,
            "Allow subscriptions to choose the `pause-publisher` policy, which lets a subscriber block its \
             publishers.";
        send_stall_time_max: "TIME" = "10s", Normal Reload Public,
            "Disconnect a client that reads nothing for this long while data is queued for it, whatever its \
             slow consumer policy.";
        lane_shares_min: "PERCENTS" = "0,10,10,5,2", Normal Reload Public,
            "Minimum percentage of sent bytes for each priority lane that has queued messages, in the order \
             critical, high, normal, low, background. The sum may not exceed 50. The rest goes to the \
             highest-priority lane with queued messages.";
        work_bytes_max: "SIZE" = "256MiB", Normal Reload Public,
            "Maximum size of unacknowledged ack group messages per shard, capped at 3/8 of the shard's \
             memory. A group refuses new messages once it has 7/8 of what the others leave.";
        dead_letters: "memory|stream" = "memory", Normal Restart Public,
            "Where dead letters are stored. `stream` uses the DEAD_LETTERS stream and requires \
             `streams_directory`. Durable groups always use that stream.";
        dead_letters_bytes_max: "SIZE" = "16MiB", Normal Reload Public,
            "Maximum size of dead letters in memory per shard, capped at 1/16 of the shard's memory. At the \
             limit, the largest account loses its oldest, unroutable messages first. Confirmed jobs \
             stay, and count against `work_bytes_max`. Also the first size limit of the DEAD_LETTERS stream.";
    }
    "Agent registry" {
        registry: "yes|no" = "yes", Normal Restart Public,
            "Answer agent registry requests on `$REG.` subjects. With `no`, they are ordinary subjects.";
    }
    "Memory and buffers" {
        memory_bytes_max: "SIZE" = "auto", Common Reload Public,
            "Memory limit for messages and client state. `auto` is 3/4 of the lowest limit of the cgroup or \
             the process, or half of the host's RAM if there is none. 1/8 is reserved for traffic between \
             shards and another 1/8 for TLS and WebSocket if enabled; the shards share the rest equally. \
             Near the limit, a shard disconnects stalled clients that hold much memory and drops messages, \
             lowest priority first. Each account's subject cache is capped at 1/16 of a shard's memory at \
             startup.";
        subjects_max: "N" = "262144", Internal Restart Public,
            "Maximum subjects whose matching subscriptions a shard caches per account. All accounts \
             together may use twice this number. A low memory limit reduces it.";
        shared_payload_bytes_min: "SIZE" = "8KiB", Internal Restart Public,
            "Payloads of at least this size are shared between subscribers instead of copied. Smaller \
             payloads are shared only in a large fan-out.";
        outbox_segment_bytes: "SIZE" = "64KiB", Internal Restart Public,
            "Size of one outbox buffer. It is reduced to 8KiB while outboxes use much memory.";
        mesh_pending_bytes_max: "SIZE" = "8MiB", Internal Restart Public,
            "Maximum bytes queued for another shard before publishers to that shard are paused. A low \
             `memory_bytes_max` or `outbox_bytes_max` reduces it.";
        mesh_batch_bytes: "SIZE" = "64KiB", Internal Restart Public,
            "Size of a batch sent to another shard. Short turns use smaller batches.";
        mesh_ring_batches: "N" = "4", Internal Restart Public,
            "Batches in the queue between two shards; must be a power of two. A low `memory_bytes_max` or \
             `outbox_bytes_max` reduces it.";
        receive_buffer_bytes: "SIZE" = "32KiB", Internal Restart Public,
            "Size of one socket receive buffer.";
        receive_buffers: "N" = "128", Internal Restart Public,
            "Receive buffers per shard; must be a power of two. Fewer are used while there is little memory \
             left for deferred input.";
        huge_pages: "try|off" = "try", Normal Restart Public,
            "With `try`, receive buffers use reserved huge pages (vm.nr_hugepages) if available.";
    }
    "Admin API" {
        admin: "ADDR|off" = "127.0.0.1:9090", Common Restart Public,
            "HTTP listen address for health and metrics. It also serves the NATS monitoring pages and the \
             admin operations.";
        admin_token_file: "PATH" = "", Common Reload Public,
            "File with the administrator's bearer token, needed over TCP for tasks, dead letters, reload and \
             kick. A non-loopback admin address requires credentials.";
        admin_reader_token_file: "PATH" = "", Normal Reload Public,
            "File with a bearer token for read-only access to the admin API, which then requires a \
             credential on loopback too.";
        admin_tasks_token_file: "PATH" = "", Normal Reload Public,
            "File with a bearer token that only reads the tasks of all accounts, with their payloads, on the \
             live page and in `ringbolt top`. It must differ from the other two tokens.";
        admin_operators: "LIST" = "", Normal Reload Public,
            "Client certificate names (DNS, email or URI) with administrator access to the admin API. \
             Requires `tls_admin` and `tls_ca_file`.";
        admin_readers: "LIST" = "", Normal Reload Public,
            "Client certificate names (DNS, email or URI) with read-only access to the admin API. Requires \
             `tls_admin` and `tls_ca_file`.";
        admin_hosts: "LIST" = "", Normal Restart Public,
            "Host header values accepted in addition to localhost, IP addresses and this host's name. \
             `*.example.org` accepts subdomains and `*` any name. Unless the admin address is on loopback, \
             names without a dot, `*.svc` and `*.svc.cluster.local` are also accepted.";
        admin_origins: "LIST" = "", Normal Restart Public,
            "Browser origins allowed to read the monitoring pages (CORS), as `https://HOST[:PORT]`. `*` \
             allows any.";
        admin_base_path: "PATH" = "", Normal Restart Public,
            "URL path prefix of the monitoring pages.";
        closed_connections_max: "N" = "10000", Normal Reload Public,
            "Number of closed NATS connections kept for /connz. They are divided among the shards and use \
             at most 1/16 of a shard's memory.";
    }
    "Tracing" {
        otlp_endpoint: "URL" = "", Normal Restart UrlLogin,
            "OTLP/HTTP collector for the spans of messages with a `traceparent`.";
        otlp_headers_file: "PATH" = "", Normal Restart Public,
            "File of HTTP headers for the collector, one `NAME: VALUE` per line.";
        otlp_percent: "N" = "100", Normal Restart Public,
            "Percentage of sampled traces for which spans are exported.";
    }
    "Logging and diagnostics" {
        log: "FILTER" = "info", Common Reload Public,
            "Log level: error, warn, info or debug. A tracing filter such as `info,clients=trace` is also \
             accepted.";
        log_format: "FORMAT" = "text", Normal Restart Public,
            "Log format: `text`, `json`, or `nats` (the format of nats-server).";
        log_file: "PATH" = "", Normal Restart Public,
            "File to log to instead of standard error. SIGUSR1 reopens it.";
        traced_payload_bytes_max: "N" = "8192", Normal Restart Public,
            "Payload bytes logged per message when the log filter contains `clients=trace`, up to 8192.";
        pid_file: "PATH" = "", Normal Restart Public,
            "File to write the process ID to.";
        ports_file: "PATH" = "", Normal Restart Public,
            "File to write the listen addresses to, as JSON, once the server is ready.";
        nats_ports_directory: "PATH" = "", Normal Restart Public,
            "Directory for a ports file in the format of nats-server (`nats-server_<pid>.ports`), which \
             lists the listener URLs as JSON.";
        capture_directory: "PATH" = "", Normal Restart Public,
            "Directory where each shard records its input from startup, for use with `replay`. It cannot be \
             combined with `streams_directory` or links to other servers.";
        capture_bytes_max: "SIZE" = "1GiB", Normal Restart Public,
            "Maximum size of one shard's capture. At the limit, recording stops and the server keeps \
             running.";
        capture_payloads: "lengths|kept" = "lengths", Normal Restart Public,
            "What a capture records of payloads: `lengths` only, or `kept` for the full content.";
    }
}

#[cfg(test)]
mod tests {
    use super::SETTINGS;

    #[test]
    fn keys_are_unique_and_every_setting_is_explained() {
        for (place, setting) in SETTINGS.iter().enumerate() {
            assert!(SETTINGS[..place].iter().all(|other| other.key != setting.key), "{}", setting.key);
            assert!(setting.help.ends_with('.'), "{}: a sentence", setting.key);
        }
    }
}
