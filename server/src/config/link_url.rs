//! The URLs of routes, hubs and proxies.

use percent_encoding::percent_decode_str;
use ringbolt_shard::cluster::{Endpoint, Url};

const INVALID: &str = "invalid URL: write [SCHEME://][USER:PASSWORD@]HOST:PORT, with an IPv6 host in \
                       brackets and a comma in a password as %2C";

const VARIABLE: &str = "a host or a port cannot contain '$'. In nats.conf, quotes keep a variable as text: \
                        put the whole value in one variable, and write $NAME without quotes";

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LinkUrl {
    /// In lower case; empty if none was given.
    pub scheme: String,
    pub url: Url,
    /// Empty, or with a slash at its start and none at its end.
    pub path: String,
}

impl LinkUrl {
    /// Parses `[scheme://][user[:password]@]host[:port][/path]`. The error quotes nothing,
    /// because any part of a malformed URL may be a password.
    pub fn parse(text: &str, default_port: u16) -> Result<LinkUrl, String> {
        let (scheme, rest) = text.trim().split_once("://").unwrap_or(("", text.trim()));
        let (login, place) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        let [user, password] =
            [user, password].map(|text| percent_decode_str(text).decode_utf8_lossy().into());
        let (address, path) = place.split_at(place.find('/').unwrap_or(place.len()));
        let has_port = address.contains(':') && !address.ends_with(']');
        let endpoint =
            Endpoint::parse(&if has_port { address.to_owned() } else { format!("{address}:{default_port}") })
                .filter(|endpoint| address.starts_with('[') || !endpoint.host.contains(':'))
                .filter(|_| path.bytes().all(|byte| byte.is_ascii_graphic()))
                .ok_or(if address.contains('$') { VARIABLE } else { INVALID })?;
        let (url, path) = (Url { endpoint, user, password }, path.trim_end_matches('/').to_owned());
        Ok(LinkUrl { scheme: scheme.to_ascii_lowercase(), url, path })
    }

    /// Whether `text` has a port but no host, and is valid otherwise.
    pub(super) fn lacks_host(text: &str) -> bool {
        let after_scheme = text.find("://").map_or(0, |at| at + "://".len());
        let (start, place) = text.split_at(text.rfind('@').map_or(after_scheme, |at| at + 1));
        place.starts_with(':') && LinkUrl::parse(&format!("{start}host{place}"), 0).is_ok()
    }

    pub fn is_websocket(&self) -> bool {
        matches!(&*self.scheme, "ws" | "wss")
    }

    pub fn is_secure(&self) -> bool {
        matches!(&*self.scheme, "tls" | "wss")
    }
}

#[cfg(test)]
mod tests {
    use super::LinkUrl;

    #[test]
    fn all_parts_but_the_host_are_optional() {
        for (text, parts) in [
            ("hub", ["", "", "", "hub:7422", ""]),
            (" NATS://t0ken@[::1] ", ["nats", "t0ken", "", "[::1]:7422", ""]),
            ("wss://a:p%2C+:@/w@hub:443/bus/", ["wss", "a", "p,+:@/w", "hub:443", "/bus"]),
        ] {
            let LinkUrl { scheme, url, path } = LinkUrl::parse(text, 7422).expect(text);
            assert_eq!([scheme, url.user, url.password, url.endpoint.to_string(), path], parts);
        }
    }

    #[test]
    fn only_a_valid_port_without_a_host_counts_as_a_missing_host() {
        for text in [":6240", "nats-route://:6240", "nats://a:p@w@:6240/"] {
            assert!(LinkUrl::lacks_host(text), "{text}");
        }
        for text in ["", "nats://", "nats://:", "nats://:x", "nats://:p@hub:1", "::1", "[::1]:1", "hub:1"] {
            assert!(!LinkUrl::lacks_host(text), "{text}");
        }
    }

    #[test]
    fn errors_omit_the_password() {
        assert!(!LinkUrl::parse("nats://a:s3cret", 1).expect_err("no host").contains("s3cret"));
        for place in ["", "hub:70000", "hub:x", "fe80::1:2", "a b", "hub/a\r\nb"] {
            let error = LinkUrl::parse(&format!("nats://a:s3cret@{place}"), 1).expect_err(place);
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
