//! Groups of settings that apply to one listener, remote or user. In a TOML file each is a table.

use super::settings::Setting;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Section {
    ClusterTls,
    LeafTls,
    LeafUser,
    LeafRemote,
    GatewayTls,
    GatewayRemote,
    MqttTls,
}

/// The `tls_` settings that apply to both ends of a connection.
const TLS_KEYS: [&str; 9] = [
    "cert_file",
    "key_file",
    "ca_file",
    "crl_file",
    "pinned_keys",
    "timeout",
    "min_version",
    "cipher_suites",
    "curves",
];

impl Section {
    pub const ALL: [Section; 7] = [
        Section::ClusterTls,
        Section::LeafTls,
        Section::LeafUser,
        Section::LeafRemote,
        Section::GatewayTls,
        Section::GatewayRemote,
        Section::MqttTls,
    ];

    /// The name of the TOML table.
    pub fn name(self) -> &'static str {
        match self {
            Section::ClusterTls => "cluster_tls",
            Section::LeafTls => "leaf_tls",
            Section::LeafUser => "leaf_users",
            Section::LeafRemote => "leaf_remotes",
            Section::GatewayTls => "gateway_tls",
            Section::GatewayRemote => "gateway_remotes",
            Section::MqttTls => "mqtt_tls",
        }
    }

    pub fn is_repeated(self) -> bool {
        matches!(self, Section::LeafUser | Section::LeafRemote | Section::GatewayRemote)
    }

    /// The key of a setting inside the table, if it is allowed there.
    pub fn key_of(self, setting: &Setting) -> Option<&'static str> {
        let key = setting.key;
        let tls = |more: &[&str]| {
            key.strip_prefix("tls_").filter(|key| TLS_KEYS.contains(key) || more.contains(key))
        };
        match self {
            Section::GatewayRemote => key.strip_prefix("gateway_remote_").or(tls(&[]).map(|_| key)),
            Section::ClusterTls | Section::GatewayTls | Section::MqttTls => {
                tls(&["verify", "handshakes_per_second_max"])
            }
            Section::LeafTls => tls(&["verify", "handshakes_per_second_max", "handshake_first"]),
            Section::LeafUser => key
                .strip_prefix("leaf_")
                .filter(|key| ["user", "password", "nkey", "account", "proxy_required"].contains(key)),
            Section::LeafRemote => {
                key.strip_prefix("leaf_remote_").or(tls(&["handshake_first"]).map(|_| key))
            }
        }
    }
}
