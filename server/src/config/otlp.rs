//! The settings for exporting spans to an OpenTelemetry collector.

use super::text;
use std::path::Path;
use ureq::http::{HeaderMap, HeaderName, HeaderValue, Uri};

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Otlp {
    pub url: String,
    /// The values are marked as sensitive, which keeps them out of logs.
    pub headers: HeaderMap,
    pub percent: u8,
}

/// Adds the standard path to a URL that has none.
pub(super) fn traces_url(text: &str) -> Result<String, String> {
    let is_http = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.host() > Some("");
    match text.parse().ok().filter(is_http) {
        _ if text.contains('@') => Err("must not contain credentials: use otlp_headers_file".to_owned()),
        Some(url) if url.path() == "/" && url.query().is_none() => Ok(format!("{url}v1/traces")),
        Some(url) => Ok(url.to_string()),
        None => Err(format!("'{text}' is not an OTLP/HTTP URL: write one like http://localhost:4318")),
    }
}

pub(super) fn read_headers(path: &Path) -> Result<HeaderMap, String> {
    let text = text::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let mut headers = HeaderMap::new();
    let lines = text.lines().map(str::trim).zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#')) {
        let added = line.split_once(':').and_then(|(name, value)| {
            let mut value: HeaderValue = value.trim().parse().ok().filter(|_| value.is_ascii())?;
            value.set_sensitive(true);
            headers.try_append(name.trim().parse::<HeaderName>().ok()?, value).ok()
        });
        added.ok_or_else(|| {
            format!("{}:{number} is not an HTTP header: write NAME: VALUE in ASCII", path.display())
        })?;
    }
    Ok(headers)
}
