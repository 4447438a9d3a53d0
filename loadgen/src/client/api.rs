//! A client with one connection and an inbox: its requests to the server's API, and their answers.

use super::endpoint::{Endpoint, Shard};
use super::load::Load;
use super::session::Session;
use super::turns::Client;
use crate::dialect::nats::Delivery;
use crate::transport::printable;
use ringbolt_protocol::decimal;
use serde_json::Value;

/// Subscriptions of such a client: for answers of the API, to publishes, to acks, and to direct gets.
const API: u32 = 1;
pub const STORED: u32 = 2;
pub const ACKED: u32 = 3;
pub const GOT: u32 = 4;

impl Client {
    pub fn connect(node: &Endpoint) -> Result<Client, String> {
        Client::connect_to_shard(std::slice::from_ref(node), None)
    }

    /// To the first node. The others are those that it can move to.
    pub fn connect_to_shard(nodes: &[Endpoint], shard: Option<Shard>) -> Result<Client, String> {
        let mut client = Client::open(nodes, &[(0, shard)])?;
        client.subscribe_inbox();
        Ok(client)
    }

    /// Needed again after the connection has moved.
    pub fn subscribe_inbox(&mut self) {
        self.session.renew_inbox();
        for _ in API..=GOT {
            self.session.listen("*");
        }
    }

    /// Asks `$JS.API.<subject>`, while nothing else is under way.
    pub fn api(&mut self, subject: &str, body: &Value) -> Result<Value, String> {
        self.request(&format!("$JS.API.{subject}"), "", body).map_err(|fault| format!("{subject}: {fault}"))
    }

    /// Sends one request, and returns its answer in JSON unless that is an error.
    pub fn request(&mut self, subject: &str, headers: &str, body: &Value) -> Result<Value, String> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.session.send_with_headers(
            subject.as_bytes(),
            Some((API, 0)),
            headers.as_bytes(),
            body.as_bytes(),
        );
        let mut call = Call(None);
        self.finish(&mut call)?;
        Ok(call.0.expect("it is settled"))
    }
}

/// The answer to a request that has been sent.
struct Call(Option<Value>);

impl Load for Call {
    fn ask(&mut self, _: &mut Session) -> Result<(), String> {
        Ok(())
    }

    fn hear(&mut self, message: &Delivery<'_>, _: &mut Session) -> Result<(), String> {
        self.0 = Some(success(message)?);
        Ok(())
    }

    fn settled(&self) -> bool {
        self.0.is_some()
    }
}

/// An answer of the API that is no error.
fn success(message: &Delivery<'_>) -> Result<Value, String> {
    let answer = serde_json::from_slice::<Value>(message.payload).ok();
    answer
        .filter(|answer| answer.get("error").is_none())
        .ok_or_else(|| unexpected("a successful response", message))
}

/// The number that a subject ends in.
pub fn token(subject: &[u8]) -> Option<u64> {
    number(subject.rsplit(|&byte| byte == b'.').next()?)
}

pub fn number(digits: &[u8]) -> Option<u64> {
    decimal::parse(digits, 19)
}

#[cold]
pub fn unexpected(wanted: &str, message: &Delivery<'_>) -> String {
    let answer: Value = serde_json::from_slice(message.payload).unwrap_or_default();
    if let (Some(description), code) = (answer["error"]["description"].as_str(), &answer["error"]["err_code"])
    {
        let code = code.as_u64().map(|code| format!(" {code}")).unwrap_or_default();
        return format!("expected {wanted}, got the error{code}: {}", printable(description));
    }
    let parts = [message.subject, message.reply.unwrap_or_default(), message.headers, message.payload];
    let shown = |part: &[u8]| match str::from_utf8(part) {
        Ok(text) => printable(text),
        Err(_) => format!("({} bytes)", part.len()),
    };
    format!("expected {wanted}, got {}", parts.map(shown).join(" ").trim_end())
}
