//! Reads the `otlp_*` settings.

use super::otlp::{Otlp, read_headers, traces_url};
use super::parse::Reader;

impl Reader<'_> {
    pub(super) fn otlp(&mut self) -> Option<Otlp> {
        let (endpoint, percent) = (self.text("otlp_endpoint"), self.count("otlp_percent", 1, 100) as u8);
        let file = self.path("otlp_headers_file").filter(|path| !path.as_os_str().is_empty());
        if endpoint.is_empty() {
            if file.is_some() || percent < 100 {
                self.fail(
                    "otlp_endpoint",
                    "must be set for otlp_headers_file and otlp_percent to apply".to_owned(),
                );
            }
            return None;
        }
        let url = traces_url(&endpoint).map_err(|why| self.fail("otlp_endpoint", why));
        let headers =
            file.as_deref().map(read_headers).transpose().map_err(|why| self.fail("otlp_headers_file", why));
        Some(Otlp { url: url.ok()?, headers: headers.ok()?.unwrap_or_default(), percent })
    }
}
