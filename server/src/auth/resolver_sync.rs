//! Keeps a full resolver equal to those of its peers, and decides when one that started empty is complete.
//!
//! At each interval, a `PACK` request compares digests, as in nats-server. A difference or a new peer starts
//! a [`CopyPass`]. [`Peers`] arrives several times per second and drives the timers.

use super::AuthService;
use super::copy_pass::{Contents, CopyPass};
use super::jwt::token::is_key;
use super::output::Output;
use super::sync_state::{Deletions, FIRST_SYNC_NANOS, Peers, ResolverSync, SETTLE_NANOS};
use ringbolt_shard::control::{ControlCommand, SystemMessage};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The note that marks a directory which started empty. It outlasts a restart.
const INCOMPLETE: &str = "incomplete";
/// The payload by which a peer asks for more than the keys in a list.
pub(super) const FROM_PEER: &str = "sync";
/// The start of the reply subjects within the server's inbox.
pub(super) const INBOX: &str = "sync.";

/// The response to `$SYS.REQ.CLAIMS.LIST`.
#[derive(Deserialize)]
struct Listing {
    server: ListingServer,
    data: Option<BTreeSet<String>>,
    /// nats-server sends neither of these.
    contents: Option<Contents>,
    #[serde(default)]
    deletions: Deletions,
}

#[derive(Deserialize)]
struct ListingServer {
    id: String,
}

/// Whether a key of a [`CopyPass`] is the id of a deletion's proof.
fn is_proof(key: &str) -> bool {
    key.parse::<u64>().is_ok()
}

impl AuthService {
    /// Starts to sync if this is a full resolver with links. Must precede the preloaded JWTs.
    pub(super) fn start_sync(&mut self) {
        if self.sync.is_some() || self.registry.trust.sync_interval_nanos().is_none() {
            return;
        }
        self.load_deletions();
        // A hub does not wait for its leaf nodes.
        let is_starting = self.registry.trust.has_routes || !self.registry.trust.remote_accounts.is_empty();
        let mut sync = ResolverSync { is_starting, pass_due: Some(0), ..ResolverSync::default() };
        let store = &mut self.registry.store;
        let is_empty = store.keys().is_ok_and(|keys| keys.is_empty());
        if self.registry.trust.has_routes && (is_empty || store.note(INCOMPLETE).is_some()) {
            let text = "This directory started empty. The server removes this file once it has synced.\n";
            match store.set_note(INCOMPLETE, Some(text)) {
                Ok(()) => sync.is_marked = true,
                Err(cause) => self.warn_of_resolver(&cause),
            }
            sync.problem = sync.obstacle(0);
            self.registry.outputs.push(Output::Incomplete(sync.problem.clone()));
        }
        self.sync = Some(sync);
    }

    pub(super) fn tick_sync(&mut self, peers: Peers, now: u64) {
        let (Some(sync), Some(interval)) = (&mut self.sync, self.registry.trust.sync_interval_nanos()) else {
            return;
        };
        sync.is_starting &= now.abs_diff(*sync.started.get_or_insert(now)) < FIRST_SYNC_NANOS;
        let is_copying = sync.pass.as_ref().is_some_and(|pass| !pass.is_finished());
        let has_new_peer =
            !peers.ids.is_subset(&sync.peers.ids) || peers.has_leaves && !sync.peers.has_leaves;
        let has_lost_peer = is_copying && !sync.peers.ids.is_subset(&peers.ids);
        sync.peers_max = sync.peers_max.max(peers.ids.len());
        sync.peers = peers;
        if has_new_peer || has_lost_peer || !is_copying && sync.pass_due.is_some_and(|due| due <= now) {
            sync.pass = Some(CopyPass::new(now));
            sync.pass_due = None;
        } else if let Some(pass) = &mut sync.pass {
            pass.tick(&sync.peers.ids, now);
        }
        sync.found_no_copy &= !has_new_peer;
        if let Some(pass) = sync.pass.as_ref().filter(|pass| !pass.is_listing()) {
            sync.is_starting &= self.registry.trust.has_routes && !sync.peers.is_whole;
            sync.found_no_copy = pass.silent(&sync.peers.ids).is_none()
                && pass.listings.values().all(|&contents| contents != Contents::Complete);
        }
        let is_idle = sync.problem.is_none() && sync.pass.as_ref().is_none_or(CopyPass::is_finished);
        // The wall clock may have been set back.
        sync.comparison_due = sync.comparison_due.min(now.saturating_add(interval));
        if sync.pass.as_ref().is_some_and(CopyPass::is_listing) {
            // The request is repeated, because the interest of a new peer may not have arrived.
            sync.comparison_due = now.saturating_add(interval);
            self.ask_peers("CLAIMS.LIST", "list", FROM_PEER.into());
        } else if is_idle && sync.comparison_due <= now {
            sync.comparison_due = now.saturating_add(interval);
            sync.is_comparing = true;
            match self.digest() {
                Ok(digest) => self.ask_peers("CLAIMS.PACK", "pack", digest.into()),
                Err(cause) => self.warn_of_resolver(&cause),
            }
        }
        self.request_jwts(now);
        self.review_completeness(now);
        self.resume_after_sync(now);
    }

    /// Whether the peers may be about to prove that an account is deleted.
    pub(super) fn awaits_sync(&self, key: &str) -> bool {
        let Some(sync) = self.sync.as_ref().filter(|_| !self.is_system_account(key)) else { return false };
        let proof = self.deletions.get(key).and_then(|record| record.proof);
        sync.is_starting
            || proof.zip(sync.pass.as_ref()).is_some_and(|(id, pass)| pass.awaits(&id.to_string()))
    }

    fn review_completeness(&mut self, now: u64) {
        let Some(sync) = self.sync.as_mut().filter(|sync| sync.problem.is_some()) else { return };
        let is_overruled = sync.is_marked && self.registry.store.note(INCOMPLETE).is_none();
        let problem = sync.obstacle(now).filter(|_| !is_overruled);
        let problem = problem.or_else(|| self.registry.store.set_note(INCOMPLETE, None).err());
        if problem.is_some() && sync.pass.as_ref().is_some_and(CopyPass::is_finished) {
            sync.pass_due.get_or_insert(now + SETTLE_NANOS);
        }
        if problem != sync.problem {
            sync.problem.clone_from(&problem);
            self.registry.outputs.push(Output::Incomplete(problem));
        }
    }

    fn request_jwts(&mut self, now: u64) {
        while let Some(key) = self.sync.as_mut().and_then(|sync| sync.pass.as_mut()?.next_lookup(now)) {
            if is_proof(&key) {
                self.ask_peers("CLAIMS.PROOF", &key, key.clone().into());
            } else {
                self.ask_peers(&format!("ACCOUNT.{key}.CLAIMS.LOOKUP"), &key, Vec::new());
            }
        }
    }

    fn ask_peers(&mut self, request: &str, token: &str, payload: Vec<u8>) {
        let message = SystemMessage {
            account: self.system_account.expect("a directory resolver has a system account"),
            subject: format!("$SYS.REQ.{request}"),
            reply: Some(self.server.inbox(&format!("{INBOX}{token}"))),
            payload,
            ..SystemMessage::default()
        };
        self.registry.outputs.push(Output::To(0, ControlCommand::Publish(Box::new(message))));
    }

    /// The members that a peer gets with the list of accounts.
    pub(super) fn describe_contents(&self, response: &mut Value) {
        response["contents"] = json!(self.sync.as_ref().map_or(Contents::Partial, ResolverSync::contents));
        response["deletions"] = json!(self.offered_deletions());
    }

    /// Handles a reply in the system account. `token` names the request.
    pub(super) fn handle_sync_reply(&mut self, token: &str, payload: &[u8], now: u64) {
        let (Some(sync), text) = (&mut self.sync, String::from_utf8_lossy(payload)) else { return };
        match token {
            "list" => self.add_listing(payload, now),
            "pack" => {
                let Some((key, jwt)) = text.split_once('|') else { return };
                if std::mem::take(&mut sync.is_comparing) {
                    sync.pass_due = Some(now);
                }
                // An account that is new here waits for the pass, which first learns of deletions.
                if self.registry.account_jwt(key).is_some() {
                    self.copy(key, jwt, now).unwrap_or_else(|cause| self.registry.warn(key, &cause));
                }
            }
            key if is_key(key, "A") || is_proof(key) => {
                // A peer without the account answers with nothing, or with an error in JSON.
                let has_jwt = !text.is_empty() && !text.starts_with('{');
                let mut copied = Ok(());
                if has_jwt && is_proof(key) {
                    self.add_proof(&text, now);
                } else if has_jwt {
                    copied = self.copy(key, &text, now);
                }
                if let Some(pass) = self.sync.as_mut().and_then(|sync| sync.pass.as_mut()) {
                    pass.add_reply(key, has_jwt);
                    if let Err(cause) = &copied {
                        pass.failure = Some(format!("account {key} cannot be stored: {cause}"));
                    }
                }
                copied.unwrap_or_else(|cause| self.registry.warn(key, &cause));
                self.request_jwts(now);
            }
            _ => {}
        }
    }

    fn add_listing(&mut self, payload: &[u8], now: u64) {
        let Ok(Listing { server, data, contents, deletions }) = serde_json::from_slice(payload) else {
            return;
        };
        if data.is_none() && contents == Some(Contents::Complete) {
            // The peer cannot read its directory.
            return;
        }
        let proofs = self.merge_deletions(deletions, now);
        let mut keys = data.unwrap_or_default();
        keys.retain(|key| is_key(key, "A"));
        keys.extend(proofs.iter().map(u64::to_string));
        // A peer that does not report its state may have started empty, or hold only the accounts in use.
        let contents = contents.unwrap_or(Contents::Partial);
        if let Some(pass) = self.sync.as_mut().and_then(|sync| sync.pass.as_mut()) {
            pass.add_listing(server.id, contents, keys);
        }
    }

    /// Stores a peer's JWT if it is newer. An error means that the store failed.
    fn copy(&mut self, key: &str, jwt: &str, now: u64) -> Result<(), String> {
        if self.registry.store.load(key).is_ok_and(|own| own.is_some_and(|own| own.trim() == jwt.trim())) {
            return Ok(());
        }
        match self.registry.check(Some(key), jwt) {
            Ok(theirs) if self.is_deleted(&theirs) || !self.registry.is_newer(&theirs, now) => Ok(()),
            Ok(_) => self.update(Some(key), jwt, now).map(drop),
            Err(cause) => {
                self.registry.warn(key, &format!("the JWT of a peer is not copied: {cause}"));
                Ok(())
            }
        }
    }

    pub(super) fn warn_of_resolver(&mut self, warning: &str) {
        self.registry.outputs.push(Output::Warning(format!("account resolver: {warning}")));
    }
}
