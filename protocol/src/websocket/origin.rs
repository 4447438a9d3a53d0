//! Origin checks, which restrict the web pages that may connect. A browser sends the user's cookies with a
//! request from any page, and names that page's site in the `Origin` header.

use std::fmt;

/// The scheme, host and port that a web page was served from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    scheme: String,
    host: String,
    port: u16,
}

impl Origin {
    /// Parses `scheme://host` or `scheme://host:port`. Case is ignored, as is any path, query or fragment.
    pub fn parse(text: &str) -> Option<Origin> {
        let (scheme, rest) = text.split_once("://")?;
        let scheme = scheme.to_ascii_lowercase();
        let authority = rest.split(['/', '?', '#']).next()?;
        let (host, port) = host_and_port(authority, scheme == "https")?;
        Some(Origin { scheme, host, port })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", self.scheme, self.host)?;
        if self.port == default_port(self.scheme == "https") {
            return Ok(());
        }
        write!(formatter, ":{}", self.port)
    }
}

/// The origins that may connect. Clients other than browsers send no origin and are always allowed.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Origins {
    /// The origin must match the request's own scheme, host and port.
    pub same: bool,
    /// If this is not empty, the origin must be in it.
    pub allowed: Vec<Origin>,
}

impl Origins {
    pub fn are_restricted(&self) -> bool {
        self.same || !self.allowed.is_empty()
    }

    /// Checks a request from `origin` to `host`, where `secured` means HTTPS. The error is the reason for
    /// refusal.
    pub fn judge(&self, origin: Option<&str>, host: &str, secured: bool) -> Result<(), &'static str> {
        let Some(origin) = origin.filter(|_| self.are_restricted()) else { return Ok(()) };
        let origin = Origin::parse(origin).ok_or("invalid origin")?;
        if self.same {
            let (host, port) = host_and_port(host, secured).ok_or("missing or invalid Host header")?;
            let scheme = if secured { "https" } else { "http" };
            if origin != (Origin { scheme: scheme.to_owned(), host, port }) {
                return Err("not same origin");
            }
        }
        if !self.allowed.is_empty() && !self.allowed.contains(&origin) {
            return Err("not in the allowed list");
        }
        Ok(())
    }
}

fn default_port(secured: bool) -> u16 {
    if secured { 443 } else { 80 }
}

fn host_and_port(authority: &str, secured: bool) -> Option<(String, u16)> {
    let (host, port) = match authority.rsplit_once(':') {
        // The last colon of an IPv6 address without a port is inside its brackets.
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()?),
        _ => (authority, default_port(secured)),
    };
    (!host.is_empty()).then(|| (host.to_ascii_lowercase(), port))
}
