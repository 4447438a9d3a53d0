//! Whose pages may connect: a browser says which site a request comes from, and sends its cookies along.

use std::fmt;

/// A site: what pages are served by.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    scheme: String,
    host: String,
    port: u16,
}

impl Origin {
    /// Reads `https://host` or `https://host:port`; case and what follows the port do not matter.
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

/// Which sites' pages may connect. Clients that are no browser name none, and may.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Origins {
    /// Only the host that was asked for.
    pub same: bool,
    /// If there are some, only these.
    pub allowed: Vec<Origin>,
}

impl Origins {
    pub fn are_restricted(&self) -> bool {
        self.same || !self.allowed.is_empty()
    }

    /// Judges a request from `origin` to `host`; says what is wrong with it.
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
