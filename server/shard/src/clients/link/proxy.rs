//! Checks the signature that a trusted proxy adds to the login of a leaf node.

use super::{LinkClient, Outcome, Phase};
use crate::auth::{NO_USER, Verification};
use crate::bus::Bus;
use crate::clients::principal::PendingAuth;
use crate::cluster::LeafListener;
use crate::event::turn::Turn;
use ringbolt_protocol::nats::link::Connect;

impl LinkClient {
    fn leaf_listener<'b>(&self, bus: &'b Bus) -> Option<&'b LeafListener> {
        bus.sinks.links.settings.leaf_listener.as_ref().filter(|_| !self.sender.is_route)
    }

    pub(super) fn needs_proxy_check(&self, connect: &Connect, bus: &Bus) -> bool {
        self.phase != Phase::Proxy
            && !connect.proxy_sig.is_empty()
            && self.leaf_listener(bus).is_some_and(|listener| !listener.proxy_keys.is_empty())
    }

    /// The signature does not name its key, so the keys are tried in turn.
    pub(super) fn try_next_proxy_key(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        let keys = self.leaf_listener(bus).into_iter().flat_map(|listener| &listener.proxy_keys);
        self.proxy_key = keys.filter(|&key| Some(key) > self.proxy_key.as_ref()).min().cloned();
        let Some(public_key) = self.proxy_key.clone() else {
            return self.finish_login(Err("the proxy is not trusted".into()), bus, turn);
        };
        let (message, signature) = (self.nonce().into_bytes(), self.connect.proxy_sig.clone());
        turn.effects
            .verify
            .push((self.sender.id, Verification::Signature { public_key, message, signature }));
        self.sender.principal.pending_auth =
            Some(Box::new(PendingAuth { user: Some(NO_USER), ..PendingAuth::default() }));
        self.enter(Phase::Proxy, turn.now);
        bus.sinks.delivery.pause_and_yield(self.sender.id, turn);
        Ok(())
    }

    /// Whether the peer's proxy is trusted, or the peer has none and needs none.
    pub(super) fn is_proxy_accepted(&self, bus: &Bus) -> bool {
        self.leaf_listener(bus).is_none_or(|listener| match &self.proxy_key {
            Some(key) => listener.proxy_keys.contains(key),
            None => {
                !listener.requires_proxy
                    && self.user.as_ref().is_none_or(|user| !listener.proxied_users.contains(&user.name))
            }
        })
    }
}
