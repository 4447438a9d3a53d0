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
}

impl Listener {
    pub const ALL: [Listener; 7] = [
        Listener::Native,
        Listener::Nats,
        Listener::WebSocket,
        Listener::Admin,
        Listener::Cluster,
        Listener::Leaf,
        Listener::Gateway,
    ];
    pub const OF_LINKS: [Listener; 3] = [Listener::Cluster, Listener::Leaf, Listener::Gateway];
    pub const OF_CLIENTS: [Listener; 3] = [Listener::Native, Listener::Nats, Listener::WebSocket];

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
        }
    }
}
