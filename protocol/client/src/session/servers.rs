//! The known servers, and the order in which they are tried.

use crate::address::{Address, Endpoint, Transport};
use crate::error::{Error, Result};
use crate::options::ConnectOptions;
use fastrand::Rng;
use std::collections::VecDeque;
use std::net::IpAddr;

pub(super) struct Servers {
    configured: Vec<Address>,
    learned: Vec<Address>,
    /// The addresses that this round of attempts has yet to try.
    round: VecDeque<Address>,
    uses_tls: bool,
    retains_order: bool,
    pub current: Address,
}

impl Servers {
    pub fn new(addresses: &str, options: &ConnectOptions, random: &mut Rng) -> Result<Servers> {
        let mut configured = Address::parse_list(addresses)?;
        let uses_tls = options.wants_tls() || configured.iter().any(|own| own.transport == Transport::Tls);
        for address in configured.iter_mut().filter(|own| uses_tls && own.transport == Transport::Tcp) {
            address.transport = Transport::Tls;
        }
        let current = configured.first().cloned();
        let mut servers = Servers {
            current: current.ok_or_else(|| Error::Invalid("no server address was given".into()))?,
            configured,
            learned: Vec::new(),
            round: VecDeque::new(),
            uses_tls,
            retains_order: options.retain_servers_order,
        };
        servers.begin_round(random);
        Ok(servers)
    }

    pub fn begin_round(&mut self, random: &mut Rng) {
        let mut round = [self.configured.as_slice(), &self.learned].concat();
        if !self.retains_order {
            round.sort_by_cached_key(|own| is_host(own).then(|| random.u64(..)));
        }
        self.round = round.into();
    }

    /// Moves the server that was just lost to the end of the round.
    pub fn demote_current(&mut self) {
        self.round.make_contiguous().sort_by_key(|own| own.endpoint == self.current.endpoint);
    }

    pub fn advance(&mut self) -> Address {
        self.current = self.round.pop_front().expect("a round begins when the last one ends");
        self.current.clone()
    }

    pub fn is_round_over(&self) -> bool {
        self.round.is_empty()
    }

    pub fn count(&self) -> usize {
        self.configured.len() + self.learned.len()
    }

    pub fn has_alternative(&self) -> bool {
        self.configured.iter().chain(&self.learned).any(|own| own.endpoint != self.current.endpoint)
    }

    /// Replaces the learned addresses. They inherit the current credentials and never weaken TLS.
    pub fn learn(&mut self, advertised: &[String]) {
        // Credentials that were meant for a local socket must not cross the network.
        if !self.configured.iter().any(is_host) {
            return;
        }
        let name = |address: &Address| match &address.endpoint {
            Endpoint::Host(host, _) if host.parse::<IpAddr>().is_err() => Some(host.clone()),
            _ => address.tls_name.clone(),
        };
        let parsed = advertised.iter().filter_map(|text| Address::parse(text).ok());
        self.learned = parsed
            .filter(|new| new.transport == Transport::Tcp)
            // The loopback address of a remote node would lead to some other program.
            .filter(|new| !is_local(new) || is_local(&self.current))
            .filter(|new| self.configured.iter().all(|own| own.endpoint != new.endpoint))
            .map(|new| Address {
                transport: if self.uses_tls { Transport::Tls } else { Transport::Tcp },
                credentials: self.current.credentials.clone(),
                tls_name: name(&new).or_else(|| name(&self.current)),
                endpoint: new.endpoint,
            })
            .collect();
    }
}

pub(super) fn is_host(address: &Address) -> bool {
    matches!(address.endpoint, Endpoint::Host(..))
}

fn is_local(address: &Address) -> bool {
    match &address.endpoint {
        Endpoint::Host(host, _) => {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        }
        Endpoint::Path(_) => true,
    }
}
