//! The table of settings: one row each drives the file, the environment, the flags, `--help`,
//! `print-config` and `docs/OPERATIONS.md`.

/// One setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Its key in the TOML file.
    pub key: &'static str,
    /// Shape of its value, as shown in the help.
    pub value: &'static str,
    /// Empty: not set.
    pub default: &'static str,
    pub help: &'static str,
}

impl Setting {
    /// `--outbox-bytes-max`, without the dashes in front.
    pub fn flag(&self) -> String {
        self.key.replace('_', "-")
    }

    /// `RINGBOLT_OUTBOX_BYTES_MAX`.
    pub fn environment(&self) -> String {
        format!("RINGBOLT_{}", self.key.to_uppercase())
    }

    pub fn find(key: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.key == key)
    }
}

const fn row(key: &'static str, value: &'static str, default: &'static str, help: &'static str) -> Setting {
    Setting { key, value, default, help }
}

pub const SETTINGS: &[Setting] = &[
    row(
        "cores",
        "LIST",
        "",
        "Cores to pin shards to, one shard each: 0,1 or 0-3. Unset: all cores this process may use.",
    ),
    row("shards", "N", "", "Number of shards. With cores it must agree; alone it takes the first N cores."),
    row(
        "wait",
        "MODE",
        "balanced",
        "How a shard waits: latency (never sleeps, a whole core), balanced (spins briefly, then sleeps), \
         efficient (sleeps at once).",
    ),
    row(
        "turns",
        "LENGTH",
        "auto",
        "How much a busy shard does before it looks for new requests: short (others wait less), long (less \
         CPU a message), auto (short while some client publishes only a little at a time).",
    ),
    row(
        "native",
        "ADDR|off",
        "127.0.0.1:7700",
        "Address of the native protocol, or off. Port 0: any free port.",
    ),
    row(
        "native_unix",
        "PATH",
        "",
        "Unix socket that also speaks the native protocol, for clients on this host. Unset: none.",
    ),
    row(
        "nats",
        "ADDR|off",
        "127.0.0.1:4222",
        "Address of the NATS client protocol, or off. Port 0: any free port.",
    ),
    row(
        "nats_advertise",
        "ADDR",
        "",
        "HOST:PORT told to NATS clients as where to connect. Unset: the bound address.",
    ),
    row(
        "websocket",
        "ADDR|off",
        "off",
        "Address of WebSocket clients, or off. They speak the NATS client protocol, or, unless that is off, \
         the native one, with the subprotocol ringbolt or the path /native. Port 0: any free port.",
    ),
    row(
        "websocket_advertise",
        "ADDR",
        "",
        "HOST:PORT told to NATS clients as where to connect by WebSocket. Unset: the bound address.",
    ),
    row(
        "websocket_origins",
        "LIST",
        "same",
        "Whose pages in browsers may connect: same (as the address they connect to), https://HOST[:PORT], or \
         *: any. With sites, same allows only those of them that are the same. A site that points its own \
         name at this host passes as the same: naming sites is safer.",
    ),
    row(
        "websocket_handshake_timeout",
        "TIME",
        "5s",
        "Time a WebSocket client has until its request is whole, from when the server turns to it; \
         hello_timeout runs meanwhile.",
    ),
    row(
        "websocket_hello_timeout",
        "TIME",
        "",
        "hello_timeout of WebSocket clients. Unset: as that of others.",
    ),
    row(
        "websocket_ping_interval",
        "TIME",
        "",
        "ping_interval of WebSocket clients. Unset: as that of others.",
    ),
    row(
        "websocket_compression",
        "yes|no",
        "no",
        "Whether messages are compressed for WebSocket clients that offer permessage-deflate.",
    ),
    row(
        "websocket_demo",
        "yes|no",
        "no",
        "Whether the WebSocket address serves the client for browsers at /ringbolt.js, and a page that \
         uses it at /demo.",
    ),
    row(
        "tls_cert_file",
        "LIST",
        "",
        "Certificates of this server, as PEM files with those that sign them; with several, what a \
         client asks for decides. Unset: no TLS.",
    ),
    row(
        "tls_key_file",
        "LIST",
        "",
        "The private keys of these certificates, as PEM files in the same order.",
    ),
    row("tls_ca_file", "PATH", "", "Certificates of those who sign clients' certificates."),
    row("tls_crl_file", "PATH", "", "Lists of certificates that these have revoked."),
    row(
        "tls_verify",
        "WORD",
        "no",
        "Whether clients show a certificate: no, yes, or map, where it also says which user a client is.",
    ),
    row(
        "tls_pinned_keys",
        "LIST",
        "",
        "SHA-256 of clients' public keys (SPKI) in hexadecimal; others are closed.",
    ),
    row(
        "tls_timeout",
        "TIME",
        "5s",
        "Time until the handshake is done, from when the server turns to a new connection.",
    ),
    row(
        "tls_min_version",
        "VERSION",
        "1.2",
        "Oldest version, 1.2 or 1.3; the native address takes 1.3 only.",
    ),
    row(
        "tls_cipher_suites",
        "LIST",
        "",
        "Cipher suites for TLS 1.2, the first preferred. Unset: all that are safe.",
    ),
    row(
        "tls_curves",
        "LIST",
        "",
        "Ways to agree on keys: X25519MLKEM768, SecP256r1MLKEM768, X25519, CurveP256, CurveP384. Unset: \
         all but the second, in this order.",
    ),
    row(
        "tls_handshake_first",
        "WORD|TIME",
        "no",
        "Whether NATS clients begin TLS before they read INFO: no, yes, or those that do so within this time \
         (auto: 50ms).",
    ),
    row(
        "tls_nats",
        "WORD",
        "required",
        "Whether NATS clients must use TLS, where there is a certificate: required or optional.",
    ),
    row(
        "tls_native",
        "WORD",
        "required",
        "Whether native clients use TLS, where there is a certificate: required or off.",
    ),
    row(
        "tls_websocket",
        "WORD",
        "required",
        "Whether WebSocket clients use TLS, where there is a certificate: required or off.",
    ),
    row("tls_admin", "WORD", "off", "Whether the admin address uses TLS: required or off."),
    row(
        "tls_watch",
        "TIME|off",
        "10s",
        "How often the files of TLS are looked at, to be read again if they changed. SIGHUP reads them \
         too.",
    ),
    row(
        "tls_handshake_threads",
        "N|auto",
        "auto",
        "Threads for handshakes; 0: the shards do them. auto: one for each core without a shard, 4 at \
         most.",
    ),
    row(
        "tls_handshakes_per_second_max",
        "N",
        "0",
        "NATS clients that may begin a handshake in a second; others are told so and closed. 0: any number.",
    ),
    row(
        "access_file",
        "PATH",
        "",
        "File that says who may connect and what they may do, in the language of nats.conf: \
         authorization, accounts, operator, resolver, oidc. Unset: everyone, everything.",
    ),
    row(
        "auth_plaintext",
        "yes|no",
        "no",
        "Whether native clients of other hosts may send passwords and tokens without TLS.",
    ),
    row(
        "messages_per_second_max",
        "LIST",
        "",
        "Messages a second that may be published: connection=N,user=N,account=N,server=N; user:NAME=N and \
         account:NAME=N for one of them. 0 or unset: any number.",
    ),
    row("bytes_per_second_max", "LIST", "", "Likewise, bytes of headers and payloads: connection=1MiB."),
    row(
        "subscription_changes_per_second_max",
        "N",
        "0",
        "Subscriptions a second that a connection may make or end; further ones wait. 0: any number.",
    ),
    row("rate_burst", "TIME", "1s", "What these rates allow in this time may come at once."),
    row(
        "rate_exceeded",
        "POLICY",
        "pause",
        "What happens beyond a rate: pause (the connection is not read from), drop, or close.",
    ),
    row(
        "audit_file",
        "PATH",
        "",
        "File that security events are appended to as JSON lines, opened again at SIGUSR1. Unset: none.",
    ),
    row(
        "audit_key_file",
        "PATH",
        "",
        "Key that vouches for its lines, made by `keys new audit`. The server keeps replacing it: keep a \
         copy of the first elsewhere.",
    ),
    row(
        "audit_full",
        "POLICY",
        "count",
        "What happens while events cannot be written: count them, or also refuse new connections.",
    ),
    row(
        "open",
        "yes|no",
        "no",
        "Whether other hosts may connect without saying who they are. Otherwise an address beyond loopback \
         needs access_file or tls_verify.",
    ),
    row(
        "core_dumps",
        "yes|no",
        "no",
        "Whether a server that holds keys, passwords or tokens may dump core, and be traced or profiled by \
         its own user.",
    ),
    row(
        "proxy_trusted",
        "LIST",
        "",
        "Addresses and networks of proxies: what they say in PROXY headers and X-Forwarded-For is \
         believed.",
    ),
    row(
        "proxy_protocol",
        "LIST",
        "",
        "Where these proxies begin with a PROXY header of version 1 or 2: native, nats, websocket.",
    ),
    row(
        "trusted_addresses",
        "LIST",
        "127.0.0.0/8,::1",
        "Addresses and networks that connections_per_second_max and the limits address_… do not hold for; \
         *: all; or none.",
    ),
    row(
        "connections_per_second_max",
        "N",
        "5000",
        "New connections a second of all other addresses together; those of ten seconds may come at once. \
         0: any number.",
    ),
    row(
        "address_connections_max",
        "N",
        "1024",
        "Connections of one address. For IPv6 that is a /64, and a /48 has 16 times as much of each limit. \
         0: any number.",
    ),
    row(
        "address_connections_per_second_max",
        "N",
        "100",
        "New connections a second of one address; those of ten seconds may come at once. 0: any number.",
    ),
    row(
        "address_unadmitted_max",
        "N",
        "64",
        "Connections of one address that are in a handshake or yet to say who they are. 0: any number.",
    ),
    row(
        "address_failures_per_minute_max",
        "N",
        "10",
        "Wrong credentials a minute from one address; beyond that, none of it are checked. 0: any number.",
    ),
    row(
        "address_requests_per_second_max",
        "N",
        "50",
        "Requests a second of one address to the admin address; others are answered 429. 0: any number.",
    ),
    row("admin", "ADDR|off", "127.0.0.1:9090", "Address of health, metrics and monitoring pages, or off."),
    row(
        "admin_token_file",
        "PATH",
        "",
        "File with the bearer token of operators, for dead letters, reload and kick over TCP. Where other \
         hosts reach the admin address, all pages but probes need credentials.",
    ),
    row(
        "admin_reader_token_file",
        "PATH",
        "",
        "File with a bearer token that may read the monitoring pages, and change nothing.",
    ),
    row(
        "admin_operators",
        "LIST",
        "",
        "DNS names, mail addresses or URIs: a certificate by tls_ca_file that has one may do what the \
         token of admin_token_file may. Needs tls_admin.",
    ),
    row("admin_readers", "LIST", "", "Likewise, what the token of admin_reader_token_file may."),
    row(
        "admin_hosts",
        "LIST",
        "",
        "Names by which the admin address may be asked, beside localhost, addresses and the name of this \
         host; *: any.",
    ),
    row(
        "admin_origins",
        "LIST",
        "",
        "Pages in browsers that may read the monitoring pages, as https://HOST[:PORT]; *: any.",
    ),
    row("admin_base_path", "PATH", "", "What the paths of the monitoring pages begin with."),
    row("name", "TEXT", "ringbolt", "Name of this server, as told to clients."),
    row("log", "FILTER", "info", "What is logged: error, warn, info, debug, or a tracing filter."),
    row(
        "traced_payload_bytes_max",
        "N",
        "8192",
        "Bytes of a payload that are logged, where the filter has clients=trace; 8192 at most.",
    ),
    row("log_format", "FORMAT", "text", "text, json, or nats: lines as nats-server writes them."),
    row("log_file", "PATH", "", "File to log to, opened again at SIGUSR1. Unset: standard error."),
    row("pid_file", "PATH", "", "File to write the process id to."),
    row("ports_file", "PATH", "", "File to write the bound addresses to, as JSON, once the server is ready."),
    row(
        "nats_ports_directory",
        "PATH",
        "",
        "Directory to write nats-server_<pid>.ports to: where clients and tools connect, as URLs in JSON.",
    ),
    row("huge_pages", "try|off", "try", "Whether receive buffers try reserved huge pages first."),
    row("connections_max", "N", "16384", "Connections a shard accepts; the open-file limit may lower it."),
    row("nats_connections_max", "N", "65536", "Connections of NATS clients, on all shards together."),
    row(
        "closed_connections_max",
        "N",
        "10000",
        "Closed NATS connections that monitoring shows; each shard keeps its part, in 1/16 of its memory.",
    ),
    row("subscriptions_max", "N", "65536", "Subscriptions a connection may hold."),
    row("nats_pattern_tokens_max", "N", "65536", "Tokens of a pattern that a NATS client subscribes to."),
    row("interned_subjects_max", "N", "4096", "Subject numbers a connection may define."),
    row("subjects_max", "N", "262144", "Subjects a shard keeps routes of; twice that for all accounts."),
    row("payload_bytes_max", "SIZE", "1MiB", "Largest payload."),
    row(
        "control_line_bytes_max",
        "SIZE",
        "4KiB",
        "Longest arguments of one operation of a NATS client: subject, reply subject, options.",
    ),
    row("outbox_bytes_max", "SIZE", "64MiB", "Bytes queued for one connection before slow_consumer decides."),
    row(
        "slow_consumer",
        "POLICY",
        "hold",
        "What happens when an outbox is full: hold, disconnect, drop-oldest, drop-newest, or \
         pause-publisher. A subscription may choose its own.",
    ),
    row(
        "pause_publisher_by_clients",
        "yes|no",
        "no",
        "Whether a subscription may choose pause-publisher, with which it can stop its publishers.",
    ),
    row(
        "slow_consumer_by_subject",
        "LIST",
        "",
        "Other policies for some subjects: metrics.>=drop-oldest,audit.*=pause-publisher; the first pattern \
         that matches counts.",
    ),
    row(
        "shared_payload_bytes_min",
        "SIZE",
        "8KiB",
        "Payloads from this size on are copied to no receiver; smaller ones are, unless many get the same.",
    ),
    row(
        "outbox_segment_bytes",
        "SIZE",
        "64KiB",
        "Bytes gathered in one buffer of an outbox; 8KiB at most while outboxes hold much.",
    ),
    row(
        "mesh_pending_bytes_max",
        "SIZE",
        "8MiB",
        "Bytes waiting for another shard before all who add to them are held back; less where memory or \
         outbox_bytes_max is little.",
    ),
    row("mesh_batch_bytes", "SIZE", "64KiB", "Bytes sent to another shard at once; less in short turns."),
    row(
        "mesh_ring_batches",
        "N",
        "4",
        "Batches a link between two shards holds; a power of two; fewer where memory or outbox_bytes_max \
         is little.",
    ),
    row("receive_buffer_bytes", "SIZE", "32KiB", "Size of a receive buffer."),
    row(
        "receive_buffers",
        "N",
        "128",
        "Receive buffers a shard; a power of two. Fewer are used while their bytes have no room to wait.",
    ),
    row("hello_timeout", "TIME", "5s", "Time a client has from accept until it is admitted."),
    row("ping_interval", "TIME", "30s", "Silence after which a client is asked whether it lives."),
    row("ping_outstanding_max", "N", "2", "Unanswered pings after which a connection is closed."),
    row("drain_time_max", "TIME", "10s", "Time a graceful stop may take before what is left is cut."),
    row(
        "lame_duck_grace",
        "TIME",
        "10s",
        "Time between telling NATS clients to leave (SIGUSR2) and closing the first of them.",
    ),
    row("lame_duck_time", "TIME", "2m", "Time over which the clients are closed after that."),
    row(
        "send_stall_time_max",
        "TIME",
        "10s",
        "Time a client may take no bytes while some wait, whatever its policy.",
    ),
    row(
        "lane_shares_min",
        "PERCENTS",
        "0,10,10,5,2",
        "Least share of bytes that each lane gets while it waits: critical, high, normal, low, background; \
         at most 50 in all. The rest goes to the most important lane that waits.",
    ),
    row(
        "work_bytes_max",
        "SIZE",
        "256MiB",
        "Bytes of messages a shard keeps until they are acknowledged, three eighths of its memory at most; \
         beyond, the group that takes most drops its least important.",
    ),
    row(
        "memory_bytes_max",
        "SIZE",
        "auto",
        "Memory for all that the server keeps for clients; the shards have equal parts of seven eighths, and \
         what is on its way between them the rest. Where there is TLS or WebSocket, that takes an eighth \
         of its own. `auto`: three quarters of the cgroup's memory.max, or \
         half of the machine's memory. Short of it, who holds much and takes nothing is closed, and lanes \
         are shed, the least important first. As it was at the start, cached routes of an account take a \
         sixteenth at most.",
    ),
    row(
        "dead_letters_bytes_max",
        "SIZE",
        "16MiB",
        "Bytes of dead letters a shard keeps to be shown and replayed, a sixteenth of its memory at most; \
         beyond, the oldest go. 0: none.",
    ),
    row(
        "dead_letters",
        "memory|stream",
        "memory",
        "Where dead letters are kept. Those of durable groups are in the stream DEAD_LETTERS in any case.",
    ),
    row("streams_directory", "PATH", "", "Folder that streams are kept in. Unset: there are no streams."),
    row(
        "streams_sync",
        "WORD|TIME",
        "always",
        "What is acknowledged is synced to the disk: always, within this time, or when the os likes.",
    ),
    row("streams_domain", "TEXT", "", "The JetStream API also answers under $JS.DOMAIN.API."),
    row("streams_strict", "yes|no", "yes", "Whether requests with unknown fields are refused."),
    row(
        "streams_memory_bytes_max",
        "SIZE",
        "auto",
        "Bytes of messages in all memory streams. `auto`: the part of memory_bytes_max that streams have.",
    ),
    row("streams_file_bytes_max", "SIZE", "auto", "Likewise in file streams. `auto`: the size of the disk."),
    row("streams_ack_pending_max", "N", "0", "Largest max_ack_pending of a consumer. 0: any."),
    row("streams_request_batch_max", "N", "0", "Most messages that one pull may ask for. 0: any number."),
    row("streams_duplicate_window_max", "TIME", "", "Longest duplicate_window of a stream. Unset: any."),
    row(
        "capture_directory",
        "PATH",
        "",
        "Folder that each shard records itself to from the start on, for bug reports. Not set: none does.",
    ),
    row(
        "capture_bytes_max",
        "SIZE",
        "1GiB",
        "Length of a shard's capture; it ends there, the server goes on.",
    ),
    row(
        "capture_payloads",
        "WORD",
        "lengths",
        "What captures hold of payloads: their lengths, or kept for all of them.",
    ),
];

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
