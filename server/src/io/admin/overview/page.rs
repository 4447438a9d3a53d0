//! The live page: one document that contains no data and loads nothing but `/overview`.

use crate::io::admin::state::Response;
use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};

/// The files form one module, which starts at the end of the last.
const SCRIPT: &str = concat!(
    include_str!("live-access.js"),
    include_str!("live-tasks.js"),
    include_str!("live-board.js"),
    include_str!("live.js")
);

pub fn live_page() -> Response {
    // Browsers hash the text after normalizing its line ends.
    let [style, script] = [include_str!("live.css"), SCRIPT].map(|text| text.replace('\r', ""));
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
