//! Runs the registry's engine within the budget, and carries its frames and events.

use super::state::{FRAME_SUBJECT, HOME, REQUEST_FRAME, STATE_FRAME};
use crate::accounts::imports::Hop;
use crate::base::ids::{AccountId, ShardId};
use crate::budget::steps::{MEMBER_STEPS, RETAIN_STEPS};
use crate::bus::Bus;
use crate::bus::fan_out::FanOut;
use crate::cluster::link::{Link, Place};
use crate::event::turn::Turn;
use crate::limits::Limits;
use crate::message::source::Source;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::registry::api::EVENTS;
use crate::registry::directory::AgentEvent;
use crate::registry::engine::{Engine, Host};
use crate::registry::notes::{Frame, Loss, Note, tag_of};
use ringbolt_protocol::subject::Subject;
use serde_json::json;
use std::collections::BTreeMap;
use std::rc::Rc;

impl Bus {
    /// Notices lost peers, schedules expiry and heartbeats, and fails calls.
    pub fn tick_registry(&mut self, turn: &mut Turn<'_>) {
        self.requests.calls.ticks += 1;
        self.continue_calls(turn);
        if let Some(mut engine) = self.registry.engine.take() {
            self.find_registry_peers(&mut engine, turn);
            engine.tick(self.limits().registry_bytes_max());
            (self.registry.engine, self.registry.is_behind, self.registry.is_overdue) =
                (Some(engine), true, true);
        }
    }

    /// Works within the turn's allowance.
    #[cold]
    #[inline(never)]
    pub fn run_registry(&mut self, turn: &mut Turn<'_>) {
        let mut engine = self.registry.engine.take().unwrap_or_else(|| {
            let (own, zone) = (&self.identity, self.registry.settings.as_ref().map_or("", |own| &own.zone));
            let mut engine =
                Box::new(Engine::new(tag_of(&own.server_id), &own.server_name, zone, own.reply_key));
            self.find_registry_peers(&mut engine, turn);
            engine
        });
        let (mut inputs, mut has_more) = (std::mem::take(&mut self.registry.inputs), true);
        let must_run = std::mem::take(&mut self.registry.is_overdue) || self.draining;
        while has_more && (must_run || !self.is_backed_up()) {
            turn.charge(RETAIN_STEPS);
            has_more = engine.step(&mut inputs, self, turn);
            if !turn.has_budget() {
                break;
            }
        }
        has_more |= engine.replicate(self, turn);
        engine.refresh_gauges(turn.counters);
        // The delivery of this shard's calls may have caused input.
        has_more |= !self.registry.inputs.is_empty();
        inputs.append(&mut self.registry.inputs);
        (self.registry.engine, self.registry.inputs, self.registry.is_behind) =
            (Some(engine), inputs, has_more);
    }

    /// Whether further events might be dropped on their way to subscribers.
    fn is_backed_up(&self) -> bool {
        self.fan_outs.has_queued(Publication::EMPTY.publisher)
            || (0..self.limits().shards as ShardId)
                .any(|shard| shard != HOME && self.sinks.mesh.is_half_full(shard))
    }

    fn find_registry_peers(&mut self, engine: &mut Engine, turn: &mut Turn<'_>) {
        let links = &self.sinks.links.directory;
        turn.charge(links.len());
        let routes = links.values().filter(|link| carries_frames(link));
        self.registry.routes =
            routes.map(|link| (tag_of(&link.server_id).to_owned(), Rc::clone(link))).collect();
        engine.set_peers(&self.registry.routes.keys().map(String::as_str).collect());
    }

    fn account_named(&self, name: &str, turn: &mut Turn<'_>) -> Option<AccountId> {
        if self.sinks.links.is_enabled {
            return self.sinks.links.numbers.get(name).copied();
        }
        let accounts = self.accounts.access().accounts();
        turn.charge(accounts.len() / 8);
        accounts.iter().find(|account| account.name == name).map(|account| AccountId(account.number))
    }

    /// nats-server peers have no registry that could report to their clients.
    fn send_to_nats_peers(&mut self, message: &Message<'_>, turn: &mut Turn<'_>) {
        let namespace = self.accounts.namespace(message.publication.account);
        let id = namespace.subjects.resolve(Subject::trusted(message.subject));
        let mut groups: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for peer in namespace.match_set(id).2.peers.all() {
            turn.charge(MEMBER_STEPS);
            if peer.link.is_route() && !peer.link.is_ringbolt {
                groups.entry(peer.link.id).or_default().extend(peer.group.as_deref());
            }
        }
        for (link, mut names) in groups {
            names.dedup();
            self.sinks.reply_on_link(link, names.join(" ").as_bytes(), message, turn);
        }
    }
}

fn carries_frames(link: &Link) -> bool {
    matches!(link.place, Place::Only | Place::Pooled(_))
        && link.is_ringbolt
        && link.is_up.get()
        && link.may_send(FRAME_SUBJECT)
}

impl Host for Bus {
    fn limits(&self) -> &Limits {
        &self.sinks.limits
    }

    fn is_listening(&mut self, account: AccountId, subject: &str, turn: &mut Turn<'_>) -> bool {
        self.has_named_interest(account, subject, turn)
    }

    fn tell(&mut self, shard: ShardId, note: Note, turn: &mut Turn<'_>) {
        self.send_registry_note(shard, note, turn);
    }

    fn report_loss(&mut self, account: &str, inbox: &str, loss: Loss, turn: &mut Turn<'_>) {
        let Some(account) = self.account_named(account, turn).filter(|_| !self.draining) else { return };
        for shard in 0..self.limits().shards as ShardId {
            self.send_registry_note(shard, Note::Lost(account, inbox.to_owned(), loss), turn);
        }
    }

    fn send(&mut self, peer: &str, frame: &Frame, turn: &mut Turn<'_>) -> bool {
        let is_request = matches!(frame, Frame::Forward(_) | Frame::Reply(..));
        // The routes may have changed since the last tick.
        let link = self.registry.routes.get(peer).filter(|link| link.is_up.get()).or_else(|| {
            turn.charge(self.sinks.links.directory.len());
            self.sinks
                .links
                .directory
                .values()
                .find(|link| carries_frames(link) && tag_of(&link.server_id) == peer)
        });
        let Some(link) =
            link.filter(|link| !(self.draining || is_request && link.is_congested.get())).cloned()
        else {
            return false;
        };
        let bytes = serde_json::to_vec(frame).expect("a frame is plain data");
        turn.charge(RETAIN_STEPS + bytes.len() / 16);
        let publication = &Publication { payload: Payload::Copied(&bytes), ..Publication::EMPTY };
        let (queue, message) = (
            if is_request { REQUEST_FRAME } else { STATE_FRAME },
            Message { subject: FRAME_SUBJECT, publication },
        );
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash: 0, hops: 0, foreign: false };
        fan_out.send_on(&link, queue, &message, turn)
    }

    fn publish(&mut self, event: &AgentEvent, reaches_nats_peers: bool, turn: &mut Turn<'_>) {
        let AgentEvent { account, kind, reason, agent } = event;
        let Some(account) = self.account_named(account, turn).filter(|_| !self.draining) else { return };
        let (subject, reason, reporter) =
            (&format!("{EVENTS}{kind}"), json!(reason), json!(self.identity.server_name));
        let json = format!(r#"{{"event":"{kind}","reason":{reason},"reporter":{reporter},"agent":{agent}}}"#);
        // Each ringbolt server reports its own view, so an event stays off the routes as an import does.
        let source = self.sinks.links.is_enabled.then_some(&Source { is_imported: true, ..Source::LOCAL });
        let publication = &Publication {
            account,
            header_options: &HeaderOptions { source, ..HeaderOptions::PLAIN },
            payload: Payload::Copied(json.as_bytes()),
            ..Publication::EMPTY
        };
        self.publish_across_accounts(
            vec![Hop::first(publication.account, subject, None)],
            publication,
            None,
            turn,
        );
        if reaches_nats_peers {
            self.send_to_nats_peers(&Message { subject, publication }, turn);
        }
    }
}
