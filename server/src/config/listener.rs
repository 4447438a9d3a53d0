//! The server's listeners, by purpose.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Listener {
    Native,
    Nats,
    WebSocket,
    Admin,
    Cluster,
    Leaf,
}

impl Listener {
    pub const ALL: [Listener; 6] = [
        Listener::Native,
        Listener::Nats,
        Listener::WebSocket,
        Listener::Admin,
        Listener::Cluster,
        Listener::Leaf,
    ];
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
        }
    }
}
