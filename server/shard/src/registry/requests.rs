//! Answers the requests of clients.

use super::api::{
    self, Answer, Empty, INBOXES, Operation, Pick, Query, Refusal, Registration, Report, SECOND, refuse,
};
use super::engine::{Engine, Host, Peer};
use super::notes::{Callee, Choice, Frame, Note, Profile, Request, Status};
use super::owned::{Entry, Lease};
use super::table::{Agent, Found, Table};
use crate::base::ids::Nanos;
use crate::event::turn::Turn;
use crate::limits::Limits;
use aes_siv::KeyInit;
use aes_siv::siv::Aes128Siv;
use serde_json::json;
use subtle::ConstantTimeEq;

/// Limit on the agents of an account, which bounds the work of a lookup.
const AGENTS_MAX: usize = 100_000;
const REPLY_BYTES_MAX: usize = 256 << 10;
/// The part of a lookup's reply that follows the agents.
const REPLY_END_BYTES: usize = 64;
/// A call examines this many of the best agents for a subscription: first a few, then more.
const CANDIDATES: [usize; 2] = [4, 1024];

impl Engine {
    /// Handles a request from one of this server's connections.
    pub(super) fn serve(&mut self, request: Request, host: &mut impl Host, turn: &mut Turn<'_>) {
        let (asker, shard) = (request.asker.clone(), request.asker.client.shard);
        if let Some(table) = self.directory.tables.get_mut(&*request.account) {
            table.review_breakers(turn.now);
        }
        let owner = match Operation::of(request.subject.as_bytes()) {
            Some(Operation::Call(capability)) => {
                let choices = self.choose(capability, &request, host, turn);
                let is_for_workers = choices.is_empty() && self.has_worker(&request.account, capability);
                let note = if is_for_workers { Note::OnlyWorkers } else { Note::Done(choices) };
                return host.tell(shard, note, turn);
            }
            Some(Operation::Get(id) | Operation::Renew(id) | Operation::Load(id) | Operation::Leave(id)) => {
                id.rsplit_once('-').and_then(|(tag, _)| self.peers.get_key_value(tag))
            }
            _ => None,
        };
        let answer = match owner.filter(|(_, peer)| peer.is_alive()) {
            Some((tag, _)) => (!host.send(tag, &Frame::Forward(request), turn))
                .then(|| refuse(503, "the route to the agent's server is down or congested: try again")),
            None => Some(self.answer(&request, host.limits(), turn)),
        };
        if let Some(answer) = answer {
            host.tell(shard, Note::Reply(asker, answer), turn);
        }
        host.tell(shard, Note::Done(Vec::new()), turn);
    }

    pub(super) fn answer(&mut self, request: &Request, limits: &Limits, turn: &mut Turn<'_>) -> Answer {
        let body = request.body.as_bytes();
        turn.charge(body.len() / 4);
        match Operation::of(request.subject.as_bytes()) {
            Some(Operation::Register) => return self.register(request, limits, turn.now),
            Some(Operation::Find) => {
                return Ok(self.find(&request.account, &Query::parse(body)?, limits, turn));
            }
            Some(Operation::Get(id)) => {
                let (Empty {}, mut json) = (api::parse(body)?, String::new());
                self.agent_in(self.slot_of(id, request)?).write_json(&mut json);
                return Ok(json);
            }
            Some(Operation::Load(id)) => _ = self.update(id, request)?,
            Some(Operation::Renew(id)) => {
                let slot = self.update(id, request)?;
                self.owned.renew(slot, turn.now);
            }
            Some(Operation::Leave(id)) => {
                let slot = self.update(id, request)?;
                self.owned.remove(slot, "left", &mut self.directory);
            }
            Some(Operation::Call(_)) | None => return refuse(400, "unknown request"),
        }
        Ok(r#"{"success":true}"#.to_owned())
    }

    fn register(&mut self, request: &Request, limits: &Limits, now: Nanos) -> Answer {
        let registration = Registration::parse(request.body.as_bytes())?;
        let ttl_nanos = registration.ttl_nanos()?;
        if ttl_nanos.is_none() && !request.is_direct {
            return refuse(400, "ttl is required for a client of a leaf node or of nats-server");
        }
        let Registration { name, version, caps, zone, meta, inbox, load, load_per_call, healthy, .. } =
            registration;
        self.registrations += 1;
        let id = format!("{}-{}", self.tag, self.registrations);
        let (zone, inbox) = (zone.unwrap_or_else(|| self.zone.clone()), inbox.unwrap_or_else(|| id.clone()));
        let (subject, ttl) =
            (format!("{INBOXES}{inbox}"), ttl_nanos.map(|nanos| nanos as f64 / SECOND as f64));
        let is_worker = meta.get("task_worker").is_some_and(|mark| *mark == true);
        let shown = json!({
            "id": id, "name": name, "version": version, "caps": caps, "zone": zone, "meta": meta,
            "subject": subject, "server": self.server_name, "ttl": ttl,
        })
        .to_string();
        let lease = ttl_nanos.map(|ttl_nanos| Lease {
            secret: self.secret_of(&id),
            ttl_nanos,
            expires: Nanos(now.0 + ttl_nanos),
        });
        let secret = lease.as_ref().map(|lease| &lease.secret);
        let reply = json!({ "id": id, "calls": format!("{subject}.>"), "lease": secret, "ttl": ttl });
        let (account, members) = (request.account.clone(), shown[1..shown.len() - 1].to_owned());
        let profile = Profile { account, id, name, zone, caps, inbox, load_per_call, members, is_worker };
        self.check_capacity(&profile, limits)?;
        let status = Status { load, healthy: healthy.unwrap_or(true) };
        let place = self.directory.insert(Agent::new(profile, status));
        let client = request.is_direct.then_some(request.asker.client);
        self.owned.insert(Entry { place, number: self.registrations, client, lease });
        Ok(reply.to_string())
    }

    /// An account must leave as much memory free as it uses.
    fn check_capacity(&self, profile: &Profile, limits: &Limits) -> Result<(), Refusal> {
        let table = self.directory.tables.get(&*profile.account);
        let (count, bytes) = table.map_or((0, 0), |table| (table.agents.len(), table.bytes));
        if count >= AGENTS_MAX {
            return refuse(429, format!("the account has reached its limit of {AGENTS_MAX} agents"));
        }
        if self.bytes() + bytes + profile.bytes() > limits.registry_bytes_max() {
            return refuse(
                429,
                "the account has used its share of the registry's memory: raise memory_bytes_max",
            );
        }
        Ok(())
    }

    /// A message authentication code, because the shard's random numbers are predictable.
    fn secret_of(&self, id: &str) -> String {
        let key = self.lease_key.map(u64::to_le_bytes);
        let mut cipher = Aes128Siv::new_from_slice(key.as_flattened()).expect("the key has 32 bytes");
        let code = cipher.encrypt(["registry lease", id], b"").expect("two headers are allowed");
        code.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn agent_in(&self, slot: u32) -> &Agent {
        self.directory.agent(&self.owned.entry(slot).place)
    }

    fn slot_of(&self, id: &str, request: &Request) -> Result<u32, Refusal> {
        let slot =
            id.rsplit_once('-').and_then(|(_, number)| self.owned.by_number.get(&number.parse().ok()?));
        match slot.map(|&slot| (slot, &self.agent_in(slot).profile)) {
            Some((slot, profile)) if profile.id == id && profile.account == request.account => Ok(slot),
            _ => refuse(404, format!("no agent has the id {id:?}")),
        }
    }

    /// Applies a report if it comes from the agent's owner. Returns the agent's slot.
    fn update(&mut self, id: &str, request: &Request) -> Result<u32, Refusal> {
        let (report, slot) = (Report::parse(request.body.as_bytes())?, self.slot_of(id, request)?);
        let (entry, before) = (self.owned.entry(slot), self.agent_in(slot).status);
        let is_owner = match report.lease {
            Some(given) => {
                entry.lease.iter().any(|lease| lease.secret.as_bytes().ct_eq(given.as_bytes()).into())
            }
            None => request.is_direct && entry.client == Some(request.asker.client),
        };
        if !is_owner {
            return refuse(403, "changing an agent requires its lease, or the connection that registered it");
        }
        if report.load.is_some() || report.healthy.is_some() {
            let (load, healthy) =
                (report.load.unwrap_or(before.load), report.healthy.unwrap_or(before.healthy));
            self.directory.set_status(&entry.place, Status { load, healthy });
            self.owned.log_status(slot);
        }
        Ok(slot)
    }

    fn find(&self, account: &str, query: &Query, limits: &Limits, turn: &mut Turn<'_>) -> String {
        let (empty, limit, is_paged) = (Table::default(), query.limit(), query.pick == Pick::All);
        let table = self.directory.tables.get(account).unwrap_or(&empty);
        let zone = query.zone.as_ref().unwrap_or(&self.zone);
        let found = table.find(query, zone, limit + usize::from(is_paged), turn.random.number());
        let bytes_max = REPLY_BYTES_MAX.min(limits.payload_bytes_max).saturating_sub(REPLY_END_BYTES);
        let (mut json, mut cursor) = (r#"{"agents":["#.to_owned(), String::new());
        for (count, &row) in found.rows.iter().enumerate() {
            let end = json.len();
            json.extend((count > 0).then_some(','));
            table.agents[row].write_json(&mut json);
            if count == limit || count > 0 && json.len() > bytes_max {
                json.truncate(end);
                cursor.extend(is_paged.then(|| format!(r#","cursor":{row}"#)));
                break;
            }
        }
        turn.charge(found.steps + json.len() / 64);
        let (total, stale) = (found.total, self.peers.values().any(Peer::is_stale));
        json + &format!(r#"],"total":{total},"stale":{stale}{cursor}}}"#)
    }

    fn has_worker(&self, account: &str, capability: &str) -> bool {
        let query = Query { all: vec![capability.to_owned()], ..Query::default() };
        self.directory.tables.get(account).is_some_and(|table| table.has_worker(&query))
    }

    /// The best agent for a call, and a substitute.
    fn choose(
        &mut self,
        capability: &str,
        request: &Request,
        host: &mut impl Host,
        turn: &mut Turn<'_>,
    ) -> Vec<Choice> {
        let Some(table) = self.directory.tables.get_mut(&*request.account) else { return Vec::new() };
        let query = Query { all: vec![capability.to_owned()], ..Query::default() };
        let subject_of = |row: usize| format!("{INBOXES}{}.{capability}", table.agents[row].profile.inbox);
        let mut first_listening = |find: &dyn Fn(usize, u64) -> Found| {
            CANDIDATES.into_iter().find_map(|limit| {
                let found = find(limit, turn.random.number());
                turn.charge(found.steps);
                let listens = |&row: &usize| host.is_listening(request.asker.account, &subject_of(row), turn);
                let rows: Vec<usize> = found.rows.into_iter().filter(listens).take(2).collect();
                (!rows.is_empty()).then_some(rows)
            })
        };
        let Some(mut rows) = first_listening(&|limit, salt| table.find(&query, &self.zone, limit, salt))
        else {
            return Vec::new();
        };
        let best = rows[0];
        if table.shares_calls(best)
            && let Some(similar) =
                first_listening(&|limit, salt| table.find_similar(&query, &self.zone, best, limit, salt))
            && similar[0] != best
        {
            rows = vec![similar[0], best];
        }
        let choice_of = |&row: &usize| {
            let Profile { account, inbox, id, .. } = &table.agents[row].profile;
            let callee = Callee { account: account.clone(), inbox: inbox.clone(), id: id.clone() };
            Choice { subject: subject_of(row), callee, is_shared: table.agents_at(inbox) > 1 }
        };
        let choices: Vec<Choice> = rows.iter().map(choice_of).collect();
        table.count_call(rows[0]);
        if request.asker.reply.is_some() {
            self.running.start(choices[0].callee.clone(), &mut self.directory);
        }
        choices
    }
}
