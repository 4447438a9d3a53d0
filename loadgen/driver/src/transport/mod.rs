//! What carries a dialect: a socket, TLS, WebSocket, WebSocket in TLS, or shared memory.

mod layers;
mod login;
mod wire;

pub use layers::{OwnCertificate, Tls, Transport};
pub use login::Credentials;
pub use wire::Wire;

/// A server's text, without the control characters that a terminal would act on.
pub fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
