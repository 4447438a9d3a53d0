//! What carries a dialect: TCP, TLS, WebSocket, or WebSocket in TLS.

mod tls;
mod wire;

pub use tls::Tls;
pub use wire::Wire;

use crate::dialect::Dialect;

#[derive(Clone, Default, Debug)]
pub struct Transport {
    pub tls: Option<Tls>,
    pub websocket: bool,
    /// What the server is called, with its port.
    pub host: String,
}

impl Transport {
    pub fn is_plain(&self) -> bool {
        self.tls.is_none() && !self.websocket
    }

    /// What stands before an address in reports.
    pub fn scheme(&self) -> &'static str {
        match (self.websocket, self.tls.is_some()) {
            (false, false) => "",
            (false, true) => "tls://",
            (true, false) => "ws://",
            (true, true) => "wss://",
        }
    }

    /// What a new connection needs; nothing, if the dialect goes to the socket as it is.
    pub fn wire(&self, dialect: Dialect) -> Option<Box<Wire>> {
        let host = self.websocket.then_some(self.host.as_str());
        (!self.is_plain()).then(|| Box::new(Wire::new(dialect, self.tls.clone(), host)))
    }
}
