//! The addresses that a server listens on, by what they are for.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Listener {
    Native,
    Nats,
    WebSocket,
    Admin,
}

impl Listener {
    pub const ALL: [Listener; 4] = [Listener::Native, Listener::Nats, Listener::WebSocket, Listener::Admin];
    pub const OF_CLIENTS: [Listener; 3] = [Listener::Native, Listener::Nats, Listener::WebSocket];

    /// The setting that has its address.
    pub fn key(self) -> &'static str {
        match self {
            Listener::Native => "native",
            Listener::Nats => "nats",
            Listener::WebSocket => "websocket",
            Listener::Admin => "admin",
        }
    }
}
