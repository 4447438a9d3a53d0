//! The JSON formatting of monitoring pages.

use crate::io::admin::state::{JSON, Response, TEXT};
use serde::Serialize;

/// Pretty-prints like nats-server.
pub(super) fn render(page: &impl Serialize) -> Response {
    match serde_json::to_string_pretty(page) {
        Ok(text) => (200, JSON, text),
        Err(error) => (500, TEXT, error.to_string()),
    }
}
