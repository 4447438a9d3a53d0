//! Forwards messages between accounts.
//!
//! Service replies need no state. The reply subject that the service sees contains the requester's account
//! and subject, encrypted and authenticated so that clients can neither read nor forge it.

use crate::auth::{AccountLink, LinkKind};
use crate::base::ids::AccountId;
use crate::base::reserved::{self, SERVICE_REPLIES};
use aes_siv::KeyInit;
use aes_siv::siv::Aes128Siv;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// Limit on the length of a service chain.
pub(super) const DEPTH_MAX: usize = 4;

/// The part of the server id that reply subjects carry.
const SERVER_TOKEN_BYTES: usize = 12;

/// A message in one account, `depth` imports away from its publisher.
#[derive(Clone, Debug)]
pub struct Hop {
    pub account: AccountId,
    pub subject: String,
    pub reply: Option<Vec<u8>>,
    pub depth: usize,
    /// The message came through a service import and carries request info.
    pub is_request: bool,
    /// The message came through a stream import.
    pub is_stream: bool,
    /// The publishing account or, for a reply, the account that chose its subject.
    pub asker: AccountId,
    /// Set if a trace follows the message into this account. Reports from a service return like replies.
    pub trace_destination: Option<String>,
    /// The subject in the previous account, if the message was traced there.
    pub traced_from: Option<String>,
}

impl Hop {
    /// The hop in the publishing account.
    pub fn first(account: AccountId, subject: &str, reply: Option<&[u8]>) -> Hop {
        Hop {
            account,
            subject: subject.to_owned(),
            reply: reply.map(<[u8]>::to_vec),
            depth: 0,
            is_stream: false,
            is_request: false,
            asker: account,
            trace_destination: None,
            traced_from: None,
        }
    }
}

/// Account links, indexed by source account.
#[derive(Default)]
pub struct Imports {
    by_account: Vec<Vec<AccountLink>>,
    /// Whether each account exports an imported service.
    serving: Vec<bool>,
    /// The source accounts of each importer's links.
    sources: BTreeMap<u16, BTreeSet<u16>>,
    /// The accounts with a service import that may end in a task request.
    task_importers: BTreeSet<u16>,
    key: [u64; 4],
    /// Among other servers, the token and dot by which replies find this one.
    server: String,
    /// The account from which all others import the JetStream API of nats-server peers.
    api: Option<AccountId>,
}

impl Imports {
    pub fn new(links: &[AccountLink], key: [u64; 4]) -> Imports {
        let mut all = Imports { key, ..Imports::default() };
        links.iter().for_each(|link| all.add(link));
        all
    }

    fn add(&mut self, link: &AccountLink) {
        let accounts = self.by_account.len().max(usize::from(link.from.max(link.to)) + 1);
        self.by_account.resize_with(accounts, Vec::new);
        self.serving.resize(accounts, false);
        self.by_account[usize::from(link.from)].push(link.clone());
        self.serving[usize::from(link.to)] |= link.kind == LinkKind::Service;
        self.sources.entry(link.importer()).or_default().insert(link.from);
        self.task_importers.extend(link.may_reach_tasks().then_some(link.importer()));
    }

    /// Replaces an account's imports. Returns the number of links examined.
    pub(super) fn replace(&mut self, importer: u16, links: &[AccountLink]) -> usize {
        debug_assert!(
            links.iter().all(|link| link.importer() == importer),
            "the links belong to the importer"
        );
        let mut looked_at = links.len();
        self.task_importers.remove(&importer);
        for source in self.sources.remove(&importer).unwrap_or_default() {
            let there = &mut self.by_account[usize::from(source)];
            looked_at += there.len();
            there.retain(|link| link.importer() != importer);
        }
        links.iter().for_each(|link| self.add(link));
        looked_at
    }

    /// The accounts in which the links of an importer start.
    pub(super) fn sources_of(&self, importer: u16) -> BTreeSet<u16> {
        self.sources.get(&importer).cloned().unwrap_or_default()
    }

    /// The links that a message is matched against next.
    pub fn after(&self, hop: &Hop) -> &[AccountLink] {
        if hop.depth < DEPTH_MAX { self.of(hop.account) } else { &[] }
    }

    /// Replaces all links. Replies to earlier requests stay valid.
    pub(super) fn replace_all(&mut self, links: &[AccountLink]) {
        *self = Imports { server: std::mem::take(&mut self.server), ..Imports::new(links, self.key) };
    }

    /// Makes reply subjects routable from other servers.
    pub fn name_server(&mut self, id: &str) {
        self.server =
            format!("{}.", &id[id.floor_char_boundary(id.len().saturating_sub(SERVER_TOKEN_BYTES))..]);
    }

    pub fn serve_api_in(&mut self, account: Option<AccountId>) {
        self.api = account;
        if let Some(place) = account.map(|account| usize::from(account.0)) {
            self.by_account.resize_with(self.by_account.len().max(place + 1), Vec::new);
            self.serving.resize(self.by_account.len(), false);
            self.serving[place] = true;
        }
    }

    /// A request to that API. It needs no link.
    pub fn api_request(&self, from: Hop) -> Option<Hop> {
        let account = self.api?;
        let reply =
            from.reply.and_then(|reply| self.reply_of(from.account, &reply, account)).map(String::into_bytes);
        Some(Hop { account, reply, depth: DEPTH_MAX, is_request: true, ..from })
    }

    pub fn serves_api(&self, account: AccountId) -> bool {
        self.api == Some(account)
    }

    /// The pattern of this server's reply subjects, if the account exports a service.
    pub fn reply_pattern(&self, account: AccountId) -> Option<String> {
        self.serving.get(usize::from(account.0))?.then(|| format!("{SERVICE_REPLIES}{}>", self.server))
    }

    /// Whether a subject is a service reply that this server must decrypt.
    pub fn is_own_reply(&self, subject: &str) -> bool {
        self.sealed_part(subject).is_some()
    }

    fn sealed_part<'s>(&self, subject: &'s str) -> Option<&'s str> {
        subject.strip_prefix(SERVICE_REPLIES)?.strip_prefix(&self.server)
    }

    /// The streams that an account imports.
    pub fn streams_into(&self, importer: AccountId) -> impl Iterator<Item = &AccountLink> {
        let sources = self.sources.get(&importer.0).into_iter().flatten();
        let links = sources.flat_map(|&source| self.of(AccountId(source)));
        links.filter(move |link| link.kind == LinkKind::Stream && link.to == importer.0)
    }

    /// Whether an account's messages can reach other accounts.
    #[inline]
    pub fn involves(&self, account: AccountId) -> bool {
        let place = usize::from(account.0);
        self.by_account.get(place).is_some_and(|links| !links.is_empty())
            || self.serving.get(place).is_some_and(|&serving| serving)
    }

    /// Whether any account imports task requests. Another account may import that service in turn.
    #[inline]
    pub fn has_task_imports(&self) -> bool {
        !self.task_importers.is_empty()
    }

    pub fn of(&self, account: AccountId) -> &[AccountLink] {
        self.by_account.get(usize::from(account.0)).map_or(&[], Vec::as_slice)
    }

    /// The next hops of a message, in link order.
    ///
    /// As in nats-server, a service request continues to further services but not to streams, and a stream
    /// import is not forwarded again. A service is skipped if its reply subject would exceed
    /// `reply_bytes_max`, because it could not publish the reply.
    pub fn next(&self, from: &Hop, reply_bytes_max: usize) -> Vec<Hop> {
        let mut hops = Vec::new();
        if from.depth >= DEPTH_MAX || !self.involves(from.account) {
            return hops;
        }
        // A mapping must not turn a client's subject into one reserved for the server.
        let speaks_as_server = |subject: &str| {
            reserved::is_server_only(subject.as_bytes()) && !reserved::is_server_only(from.subject.as_bytes())
        };
        if let Some((account, subject)) = self.answered(&from.subject, from.account)
            && !speaks_as_server(&subject)
        {
            let reply = from.reply.clone();
            hops.push(Hop {
                account,
                subject,
                reply,
                depth: from.depth + 1,
                is_stream: false,
                is_request: false,
                asker: account,
                trace_destination: None,
                traced_from: None,
            });
        }
        for link in self.of(from.account) {
            let Some(subject) = link.map(&from.subject).filter(|subject| !speaks_as_server(subject)) else {
                continue;
            };
            let account = AccountId(link.to);
            // An account may import its own service, but only once. A request never returns to its origin.
            let is_circle = account == from.account || from.is_request && account == from.asker;
            if from.depth > 0 && (link.kind == LinkKind::Stream || is_circle) {
                continue;
            }
            let reply = match (link.kind, &from.reply) {
                (LinkKind::Service, Some(reply)) => {
                    let sealed = self.reply_of(from.account, reply, account);
                    let Some(sealed) = sealed.filter(|text| text.len() <= reply_bytes_max) else { continue };
                    Some(sealed.into_bytes())
                }
                _ => from.reply.clone(),
            };
            let depth = if link.kind == LinkKind::Stream { DEPTH_MAX } else { from.depth + 1 };
            let is_request = link.kind == LinkKind::Service;
            hops.push(Hop {
                account,
                subject,
                reply,
                depth,
                is_request,
                is_stream: !is_request,
                asker: from.asker,
                trace_destination: self.trace_destination(from, link),
                traced_from: from.trace_destination.as_ref().map(|_| from.subject.clone()),
            });
        }
        let leads_on = |hop: &Hop| from.depth < hop.depth && hop.depth <= DEPTH_MAX;
        debug_assert!(hops.iter().all(leads_on), "each hop increases the depth");
        hops
    }

    fn trace_destination(&self, from: &Hop, link: &AccountLink) -> Option<String> {
        let destination = from.trace_destination.as_ref().filter(|_| link.allows_trace)?;
        match link.kind {
            LinkKind::Stream => Some(destination.clone()),
            LinkKind::Service => self.reply_of(from.account, destination.as_bytes(), AccountId(link.to)),
        }
    }

    /// The reply subject for a service: `_R_.` followed by the encrypted account and subject.
    fn reply_of(&self, account: AccountId, reply: &[u8], service: AccountId) -> Option<String> {
        let open = [&account.0.to_le_bytes()[..], std::str::from_utf8(reply).ok()?.as_bytes()].concat();
        let sealed = self.cipher().encrypt([service.0.to_le_bytes()], &open).ok()?;
        let sealed = format!("{SERVICE_REPLIES}{}{}", self.server, BASE64_URL_SAFE_NO_PAD.encode(sealed));
        Some(sealed)
    }

    /// Decrypts a reply subject, if it was issued to this service and the import still exists.
    pub fn answered(&self, subject: &str, service: AccountId) -> Option<(AccountId, String)> {
        let sealed = BASE64_URL_SAFE_NO_PAD.decode(self.sealed_part(subject)?).ok()?;
        let open = self.cipher().decrypt([service.0.to_le_bytes()], &sealed).ok()?;
        let (account, reply) = open.split_first_chunk()?;
        let account = AccountId(u16::from_le_bytes(*account));
        let asks = |link: &AccountLink| link.kind == LinkKind::Service && link.to == service.0;
        if !self.of(account).iter().any(asks) && !self.serves_api(service) {
            return None;
        }
        Some((account, String::from_utf8(reply.to_vec()).ok()?))
    }

    fn cipher(&self) -> Aes128Siv {
        let mut key = [0; 32];
        key.chunks_exact_mut(8)
            .zip(self.key)
            .for_each(|(part, word)| part.copy_from_slice(&word.to_le_bytes()));
        Aes128Siv::new(&key.into())
    }
}

impl fmt::Debug for Imports {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Links").field("by_account", &self.by_account).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Mapping;

    const ASKS: AccountId = AccountId(1);
    const SERVES: AccountId = AccountId(2);
    const OTHER: AccountId = AccountId(3);

    /// Two accounts import the service.
    fn links(key: [u64; 4]) -> Imports {
        let link = |from: AccountId| AccountLink {
            kind: LinkKind::Service,
            from: from.0,
            pattern: "ask".to_owned(),
            to: SERVES.0,
            mapping: Mapping::Same,
            allows_trace: false,
        };
        Imports::new(&[link(ASKS), link(OTHER)], key)
    }

    #[test]
    fn an_answer_finds_its_way_back_and_a_forged_one_finds_none() {
        let links = links([1, 2, 3, 4]);
        let reply = links.reply_of(ASKS, b"in.box.7", SERVES).expect("text");
        assert_eq!(links.answered(&reply, SERVES), Some((ASKS, "in.box.7".to_owned())));
        assert_eq!(
            links.reply_of(ASKS, b"in.box.7", SERVES),
            Some(reply.clone()),
            "encryption is deterministic"
        );
        let last = if reply.ends_with('A') { "B" } else { "A" };
        for forged in [
            &format!("{}{last}", &reply[..reply.len() - 1]),
            &reply[..reply.len() - 4],
            &format!("{reply}AAAA"),
            &format!("{reply}.a"),
            "_R_.",
            "in.box.7",
        ] {
            assert_eq!(links.answered(forged, SERVES), None, "{forged}");
        }
        assert_eq!(self::links([1, 2, 3, 5]).answered(&reply, SERVES), None, "another process");
    }

    #[test]
    fn only_a_service_that_is_still_imported_can_reply() {
        let links = links([1, 2, 3, 4]);
        let reply = links.reply_of(ASKS, b"in.box.7", SERVES).expect("text");
        assert_eq!([OTHER, ASKS].map(|account| links.answered(&reply, account)), [None, None]);
        assert_eq!(Imports::new(&[], [1, 2, 3, 4]).answered(&reply, SERVES), None, "the import was removed");
    }

    #[test]
    fn a_service_is_skipped_if_the_reply_subject_is_too_long() {
        let links = links([1, 2, 3, 4]);
        let hop = |bytes: usize| {
            let reply = Some(vec![b'r'; bytes]);
            links.next(&Hop { reply, ..Hop::first(ASKS, "ask", None) }, 2048)
        };
        assert_eq!((hop(1500).len(), hop(1600).len()), (1, 0));
        assert!(hop(1500)[0].reply.as_ref().is_some_and(|reply| reply.len() <= 2048));
    }

    #[test]
    fn the_reply_subject_hides_the_requester() {
        let reply = links([1, 2, 3, 4]).reply_of(ASKS, b"_INBOX.secret.1", SERVES).expect("text");
        assert_eq!(reply.matches('.').count(), 1, "{reply}");
        assert!(!reply.contains("secret"), "{reply}");
    }
}
