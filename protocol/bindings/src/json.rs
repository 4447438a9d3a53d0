//! Configurations and reports cross the language boundary as JSON text.

use ringbolt_client::{Client, Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T> {
    serde_json::from_str(text).map_err(|error| {
        // Python callers pass keyword arguments, and never see the document.
        let (text, position) =
            (error.to_string(), format!(" at line {} column {}", error.line(), error.column()));
        Error::Invalid(match text.strip_suffix(&position).filter(|_| error.is_data()) {
            Some(reason) => format!("invalid configuration: {reason}"),
            None => format!("invalid JSON document: {text}"),
        })
    })
}

pub fn print(value: impl Serialize) -> Result<String> {
    serde_json::to_string(&value).map_err(|error| Error::Protocol(error.to_string()))
}

pub fn server_info(client: &Client) -> Result<String> {
    print(client.server_info().map(|info| {
        json!({
            "address": info.address,
            "transport": info.transport.to_string(),
            "server_id": info.server_id,
            "server_name": info.server_name,
            "version": info.version,
            "payload_bytes_max": info.payload_bytes_max,
            "account": info.account,
            "user": info.user,
            "streams": info.streams,
            "expires_unix_millis": info.expires_unix_millis,
            "connect_urls": info.connect_urls,
        })
    }))
}

pub fn statistics(client: &Client) -> Result<String> {
    let counts = client.statistics();
    print(json!({
        "published": counts.published,
        "accepted": counts.accepted,
        "refused": counts.refused,
        "uncertain": counts.uncertain,
        "received": counts.received,
        "dropped": counts.dropped,
        "connects": counts.connects,
    }))
}
