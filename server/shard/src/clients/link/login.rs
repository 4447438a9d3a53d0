//! Authenticates the peer of an accepted link. Routes, gateways and leaf nodes each have their own users.

use super::{Fault, LinkClient, Outcome, Phase};
use crate::auth::{
    Access, ClientInfo, Delegation, Denial, GLOBAL_ACCOUNT, Login, Method, User, UserMatch, Verification,
};
use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::clients::authentication::{AuthResult, Identity};
use crate::clients::principal::PendingAuth;
use crate::cluster::LinkSettings;
use crate::event::turn::Turn;
use crate::monitoring::incidents::{bare, quoted};
use ringbolt_protocol::nats::connect::Credentials;
use ringbolt_protocol::nats::link::Connect;
use std::mem::take;
use std::rc::Rc;

impl LinkClient {
    fn access<'s>(&self, settings: &'s LinkSettings) -> Option<&'s Access> {
        if self.is_gateway {
            Some(&settings.gateways.as_ref()?.access)
        } else if self.sender.is_route {
            Some(&settings.routes.as_ref()?.access)
        } else {
            Some(&settings.leaf_listener.as_ref()?.access)
        }
    }

    pub(super) fn log_in(&mut self, mut connect: Connect, bus: &mut Bus, turn: &mut Turn<'_>) -> Outcome {
        let port = self.by_kind(["route", "gateway", "leaf node"]);
        if !connect.lang.is_empty() || connect.gateway.is_empty() == self.is_gateway {
            return Err(format!("attempted to connect to {port} port").into());
        }
        connect.stream_channel.take_if(|_| self.is_gateway);
        if self.needs_proxy_check(&connect, bus) {
            self.connect = connect;
            return self.try_next_proxy_key(bus, turn);
        }
        let Connect { user, pass, auth_token, nkey, sig, jwt, .. } = &mut connect;
        let [user, pass, auth_token, nkey, sig, jwt] = [user, pass, auth_token, nkey, sig, jwt].map(take);
        let credentials = Credentials { user, pass, auth_token, nkey, sig, jwt, account: String::new() };
        self.connect = connect;
        let (settings, sender) = (Rc::clone(&bus.sinks.links.settings), &self.sender);
        let access = self.access(&settings).ok_or(format!("this server has no {port} listener"))?;
        if !access.required(sender.transport) {
            return self.finish_login(Ok(Identity::Anyone), bus, turn);
        }
        let names = sender.secured.as_ref().and_then(|tls| tls.names.as_ref());
        let method = access.method(&credentials, names, sender.transport);
        let mut pending =
            PendingAuth { method, name: bare(credentials.name().as_bytes()), ..PendingAuth::default() };
        let challenge = self.nonce().into_bytes();
        let decided = match access.claim(&credentials, &challenge, names, sender.transport).compared() {
            UserMatch::Nobody(why) => Some(Err(why.into())),
            UserMatch::User(_) if method == Method::Anonymous && sender.is_route => {
                Some(Err("no credentials".into()))
            }
            UserMatch::User(user) => Some(Ok(Identity::Listed(user))),
            UserMatch::Unproven(user, verification) => {
                pending.user = Some(user);
                turn.effects.verify.push((sender.id, verification));
                None
            }
            UserMatch::Delegated => {
                let (name, version) = (self.connect.name.clone(), self.connect.version.clone());
                let login = Login {
                    at: self.id(bus),
                    number: sender.number,
                    peer: sender.peer,
                    transport: sender.transport,
                    secured: sender.secured.as_deref().cloned(),
                    credentials,
                    challenge,
                    program: ClientInfo { name, version, ..ClientInfo::default() },
                    is_leaf: true,
                    is_mqtt: false,
                };
                turn.effects.verify.push((sender.id, Verification::Login(Box::new(login))));
                None
            }
        };
        self.sender.principal.pending_auth = Some(Box::new(pending));
        let Some(result) = decided else {
            self.enter(Phase::Verdict, turn.now);
            bus.sinks.delivery.pause_and_yield(self.sender.id, turn);
            return Ok(());
        };
        self.finish_login(result, bus, turn)
    }

    /// Applies a result from another thread.
    pub fn apply_auth_result(&mut self, result: AuthResult<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        bus.sinks.delivery.resume(self.sender.id, turn);
        let outcome = match self.phase {
            Phase::Proxy if result.is_ok() => {
                let connect = take(&mut self.connect);
                self.log_in(connect, bus, turn)
            }
            Phase::Proxy => self.try_next_proxy_key(bus, turn),
            _ => self.finish_login(result, bus, turn),
        };
        if let Err(fault) = outcome {
            self.fail(fault, bus, turn);
        }
    }

    pub(super) fn finish_login(
        &mut self,
        result: AuthResult<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let result = result.and_then(|identity| match identity {
            Identity::Granted(_) => Ok(identity),
            Identity::Anyone => self.bind(None, bus, turn),
            Identity::Listed(user) => self.bind(Some(user), bus, turn),
        });
        let result = result.and_then(|identity| {
            self.is_proxy_accepted(bus).then_some(identity).ok_or("a trusted proxy is required".into())
        });
        let listed = self.user.as_ref().map_or(Identity::Anyone, |user| Identity::Listed(user.number));
        if matches!(result, Ok(Identity::Anyone))
            && !self.sender.is_route
            && self.sender.awaits_seat(&listed, true, bus, turn)
        {
            self.enter(Phase::Verdict, turn.now);
            bus.sinks.delivery.pause_and_yield(self.sender.id, turn);
            return Ok(());
        }
        let text = format!(
            "the login was refused: {}",
            result.as_ref().map_or_else(|denial| &*denial.why, |_| "invalid grant")
        );
        if self.sender.is_route && result.is_ok() {
            // A route or a gateway is no client of an account, so it causes no connection events.
            self.sender.principal.pending_auth = None;
            self.sender.admit(bus);
            return if self.is_gateway {
                self.on_gateway_login(bus, turn)
            } else {
                self.on_route_login(bus, turn)
            };
        }
        self.sender.finish_auth(result, bus, turn).map_err(|reason| Fault { reason, text })?;
        self.on_leaf_login(bus, turn)
    }

    /// Applies the account and permissions of a configured user, or of the listener.
    fn bind(&mut self, user: Option<u32>, bus: &mut Bus, turn: &mut Turn<'_>) -> AuthResult<'static> {
        let settings = Rc::clone(&bus.sinks.links.settings);
        let user = user.map(|number| {
            self.access(&settings).and_then(|access| access.user(number)).ok_or("the user was removed")
        });
        self.user = user.transpose()?.cloned();
        if self.user.as_ref().is_some_and(|user| !user.ways.has(self.sender.transport)) {
            return Err("the user may not use this connection type".into());
        }
        if !self.sender.is_route {
            let name = account_name(&settings, self.user.as_ref()).unwrap_or_default();
            self.sender.account = LinkClient::find_account(name, bus).map_err(|why| Denial::from(&*why))?;
            let permissions = self.user.as_ref().and_then(|user| user.permissions.clone());
            self.sender.apply_permissions(permissions.map(Rc::new), bus, turn);
        }
        Ok(Identity::Anyone)
    }

    /// An empty name selects the global account.
    pub fn find_account(name: &str, bus: &Bus) -> Result<AccountId, String> {
        let found = bus.sinks.links.numbers.get(if name.is_empty() { GLOBAL_ACCOUNT } else { name });
        found.copied().ok_or_else(|| format!("the local account {} does not exist", quoted(name.as_bytes())))
    }

    /// Whether the current settings give the peer what it got at its login, or still have the credentials
    /// with which it was dialled.
    pub(super) fn is_login_valid(&self, before: &LinkSettings, bus: &Bus) -> bool {
        let settings = &*bus.sinks.links.settings;
        if let Some(attempt) = &self.attempt {
            // The coordinator closes the link of a leaf remote that has changed.
            return attempt.remote.is_some()
                || settings.dials_with(&attempt.login, attempt.cluster.as_deref());
        }
        let Some(access) = self.access(settings) else { return false };
        let is_in_account = |user| {
            self.sender.is_route
                || account_name(settings, user)
                    .is_some_and(|name| LinkClient::find_account(name, bus) == Ok(self.sender.account))
        };
        match (&self.user, self.phase) {
            (_, Phase::Connect | Phase::Proxy) => true,
            (_, Phase::Verdict) => self.access(before) == Some(access),
            _ if !self.is_proxy_accepted(bus) => false,
            (None, _) if self.sender.principal.grant.is_some() => access.delegation != Delegation::None,
            (None, _) => !access.required(self.sender.transport) && is_in_account(None),
            // The peer proved a name where a certificate is now needed, or the reverse.
            _ if self.access(before).is_some_and(|had| had.by_certificate != access.by_certificate) => false,
            (Some(had), _) => access.users().iter().any(|user| {
                (&user.name, &user.credential, &user.permissions)
                    == (&had.name, &had.credential, &had.permissions)
                    && user.ways.has(self.sender.transport)
                    && is_in_account(Some(user))
            }),
        }
    }
}

fn account_name<'s>(settings: &'s LinkSettings, user: Option<&User>) -> Option<&'s str> {
    let listener = settings.leaf_listener.as_ref()?;
    user.map_or(Some(&listener.account), |user| Some(&listener.access.account(user.account)?.name))
}
