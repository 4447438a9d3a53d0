//! What streams ask of the shard, done.

use super::listening::listen;
use super::parcel::{CLERK, OPERATOR, Parcel, publisher_of};
use super::port::Port;
use super::sending::{Destination, marks_of, publication_of};
use crate::clients::Client;
use crate::identity::Nanos;
use crate::metrics::Counter;
use crate::reserved::{self, ACKNOWLEDGEMENTS, DEAD_LETTERS};
use crate::router::Target;
use crate::work::options::durable_name;
use ringbolt_streams::{
    AccountLimits, Address, Asker, GROUPS, Host, Incident, Operation, Outgoing, Reach, StreamId,
};

/// Between two lines of the log about incidents of one kind.
const LINE_NANOS: u64 = 1_000_000_000;

impl Port<'_, '_> {
    fn route(&mut self, mut found: Destination<'_>, to: Address<'_>, message: Outgoing<'_>) {
        let is_letter = found.subject.starts_with(DEAD_LETTERS)
            && message.shown.is_empty()
            && message.reply.starts_with(ACKNOWLEDGEMENTS);
        let is_of_group =
            to.subject.starts_with(GROUPS) && !message.shown.is_empty() && durable_name(to.group).is_some();
        let speaks_as_server = reserved::is_special(found.subject.as_bytes()) && !is_letter && !is_of_group;
        if speaks_as_server || !self.find_route(found.account, &found.subject) {
            return;
        }
        if let Some(asker) = to.asker
            && message.shown.is_empty()
            && message.whole[..message.header_bytes].starts_with(b"NATS/1.0 503\r")
        {
            // As the bus says it: to who asked, if that wants to know.
            let client = publisher_of(asker).connection;
            if matches!(self.clients.get(client), Some(Client::Nats(client)) if !client.options.no_responders)
            {
                return;
            }
            found.only = Some(client);
        }
        let route = &self.known.route;
        let is_inbox = |target: &Target| {
            to.asker.is_some_and(|asker| asker.slot == target.slot) && self.lane_of_inbox(*target).is_some()
        };
        let is_typed = || route.plain.iter().any(is_inbox);
        let is_simple = route.groups.is_empty()
            && !route.has_many_alike()
            && !self.bus.accounts.links.concern(found.account);
        if message.shown.is_empty() && found.only.is_none() && !is_simple && !is_typed() {
            self.bus.say(
                &found.subject,
                &publication_of(found.account, message, &marks_of(to, message, true)),
                self.turn,
            );
            return;
        }
        debug_assert!(self.known.shared.is_none(), "it would be another message");
        self.spread(&found, to, message);
        self.beyond(&found).iter().for_each(|there| self.spread(there, to, message));
        self.known.shared = None;
    }
}

impl Host for Port<'_, '_> {
    fn send(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        let own = self.bus.outlets.own;
        match to.asker {
            // Its rights are known there.
            Some(asker) if asker.shard != own => {
                self.post_unless_full(asker.shard, &Parcel::Answer(own, to, message));
            }
            Some(asker) if publisher_of(asker).connection == OPERATOR => {
                let answer = (asker.correlation_id, message.whole.to_vec());
                if to.subject == CLERK {
                    self.known.answers.push_back(answer);
                } else {
                    self.turn.effects.stream_answers.push(answer);
                }
            }
            _ => self.resolve(to).into_iter().for_each(|found| self.route(found, to, message)),
        }
    }

    fn reach(&mut self, to: Address<'_>) -> Reach {
        match to.asker {
            Some(asker) if publisher_of(asker).connection == OPERATOR => return Reach::Ready,
            Some(asker)
                if asker.shard != self.bus.outlets.own && self.bus.outlets.mesh.is_half_full(asker.shard) =>
            {
                return Reach::Full;
            }
            _ => {}
        }
        let Some(found) = self.resolve(to) else { return Reach::Nobody };
        self.beyond(&found).iter().chain([&found]).fold(Reach::Nobody, |best, there| {
            let (here, elsewhere) = self.reach_of(there, to.group);
            best.max(here).max(elsewhere)
        })
    }

    fn steps(&mut self) -> usize {
        debug_assert!(self.turn.is_unbounded(), "streams keep to a budget of their own");
        (self.turn.taken() - std::mem::replace(&mut self.told, self.turn.taken())) as usize
    }

    fn listen(&mut self, account: &str, pattern: &str, stream: StreamId, listens: bool) {
        self.known.routed.0 = None;
        if let Some(&account) = self.known.accounts.get(account) {
            listen(self.bus, (account, pattern), Some(stream), listens, self.turn);
        }
    }

    fn tell(&mut self, shard: u16, note: &[u8]) {
        self.post(shard, &Parcel::Note(note.into()));
    }

    fn disk(&mut self, operation: Operation) {
        self.turn.effects.disk.push(operation);
    }

    fn slow_down(&mut self, asker: Asker, bytes: usize) {
        if asker.slot != OPERATOR.slot {
            self.turn.charge(1);
            self.bus.outlets.delivery.hold_back_briefly(publisher_of(asker), bytes, self.turn);
        }
    }

    fn allowance(&mut self, account: &str) -> Option<AccountLimits> {
        self.bus.accounts.access().account(self.known.accounts.get(account)?.0)?.streams
    }

    fn report(&mut self, incident: Incident, words: std::fmt::Arguments<'_>) {
        let counters = [Counter::StreamRefusals, Counter::StreamDiskFaults, Counter::StreamClockSteps];
        self.turn.counters.add(counters[incident as usize], 1);
        let due = &mut self.known.lines_due[incident as usize];
        if *due <= self.turn.now {
            *due = Nanos(self.turn.now.0 + LINE_NANOS);
            self.turn.effects.stream_lines.push((incident, words.to_string()));
        }
    }
}
