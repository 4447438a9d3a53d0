//! The live page: one document that contains no data and loads nothing but `/overview`.

use crate::io::admin::state::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};

pub fn live_page() -> Response {
    // Browsers hash the text after normalizing its line ends.
    let [style, script] =
        [include_str!("live.css"), include_str!("live.js")].map(|text| text.replace('\r', ""));
    let hash = |text: &str| BASE64_STANDARD.encode(Sha256::digest(text));
    let (style_hash, script_hash) = (hash(&style), hash(&script));
    let page = format!(
        include_str!("live.html"),
        style = style,
        script = script,
        style_hash = style_hash,
        script_hash = script_hash
    );
    (200, "text/html; charset=utf-8", page)
}
