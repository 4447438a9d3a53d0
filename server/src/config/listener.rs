//! The server's listeners, by purpose.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Listener {
    Native,
    Nats,
    WebSocket,
    Admin,
    Cluster,
    Leaf,
    Gateway,
    Mqtt,
}

impl Listener {
    pub const ALL: [Listener; 8] = [
        Listener::Native,
        Listener::Nats,
        Listener::WebSocket,
        Listener::Admin,
        Listener::Cluster,
        Listener::Leaf,
        Listener::Gateway,
        Listener::Mqtt,
    ];
    pub const OF_LINKS: [Listener; 3] = [Listener::Cluster, Listener::Leaf, Listener::Gateway];
    pub const OF_CLIENTS: [Listener; 4] =
        [Listener::Native, Listener::Nats, Listener::WebSocket, Listener::Mqtt];

    /// The key of the setting that holds the listener's address.
    pub fn key(self) -> &'static str {
        match self {
            Listener::Native => "native",
            Listener::Nats => "nats",
            Listener::WebSocket => "websocket",
            Listener::Admin => "admin",
            Listener::Cluster => "cluster",
            Listener::Leaf => "leaf",
            Listener::Gateway => "gateway",
            Listener::Mqtt => "mqtt",
        }
    }
}
