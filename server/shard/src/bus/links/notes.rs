//! Sends notes between shards and keeps the directory of links.

use super::state::{Job, Port};
use crate::base::ids::{AccountId, ConnectionId, ShardId, ShardSet};
use crate::budget::steps::MEMBER_STEPS;
use crate::bus::Bus;
use crate::bus::sinks::Sinks;
use crate::cluster::Role;
use crate::cluster::coordinator::COORDINATOR;
use crate::cluster::ledger::{Holder, Topic};
use crate::cluster::link::{Link, Place, SLOW_GROUP};
use crate::cluster::notes::{Note, Report};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::mesh_batch::Record;
use crate::metrics::Counter;
use std::rc::Rc;

fn encoded(note: &Note) -> Vec<u8> {
    postcard::to_extend(note, Vec::new()).expect("writing to a vector cannot fail")
}

impl Sinks {
    /// Sends a note to the other shards. They confirm it like interest, which bounds the backlog.
    pub(in crate::bus) fn tell_other_shards(&mut self, note: &Note, turn: &mut Turn<'_>) {
        self.announce_note(note, ShardSet::ALL, turn);
    }

    /// The same for a note that wakes only the shards that are `acting` on it.
    pub(super) fn announce_note(&mut self, note: &Note, acting: ShardSet, turn: &mut Turn<'_>) {
        if self.limits.shards > 1 {
            turn.charge(MEMBER_STEPS + self.limits.shards);
            let sequence = self.mesh.interest.announce();
            self.mesh.announce(&Record::Link { sequence, bytes: &encoded(note) }, acting, turn);
        }
    }

    /// Returns a sequence by whose confirmation this shard knows all interest that the others have now.
    pub fn send_barrier(&mut self, turn: &mut Turn<'_>) -> u64 {
        let sequence = self.mesh.interest.next_sequence();
        self.tell_other_shards(&Note::Barrier, turn);
        sequence
    }

    /// Defers a connection's input unless all shards have confirmed this sequence. Any confirmation may
    /// resume the connection, which must then ask again.
    pub fn pause_until_confirmed(&mut self, id: ConnectionId, sequence: u64, turn: &mut Turn<'_>) -> bool {
        let interest = &mut self.mesh.interest;
        if interest.settled() >= sequence {
            return false;
        }
        if interest.pause(id) {
            self.delivery.pause(id, turn);
        }
        turn.end();
        true
    }

    /// Completes a `$SYS` request. A client was paused for it, but a link was not.
    pub fn request_served(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        match self.links.ports.get_mut(&id) {
            Some(port) => port.requests = port.requests.saturating_sub(1),
            None => self.delivery.resume(id, turn),
        }
    }
}

impl Bus {
    pub fn tell_shard(&mut self, shard: ShardId, note: Note, turn: &mut Turn<'_>) {
        turn.charge(MEMBER_STEPS);
        if shard == self.sinks.own {
            self.apply_note(note, turn);
        } else {
            self.sinks.mesh.push(shard, &Record::Link { sequence: 0, bytes: &encoded(&note) }, turn);
        }
    }

    pub fn tell_all_shards(&mut self, note: Note, turn: &mut Turn<'_>) {
        self.sinks.tell_other_shards(&note, turn);
        self.apply_note(note, turn);
    }

    pub fn tell_coordinator(&mut self, report: Report, turn: &mut Turn<'_>) {
        self.tell_shard(COORDINATOR, Note::Report(Box::new(report)), turn);
    }

    pub fn apply_note(&mut self, note: Note, turn: &mut Turn<'_>) {
        let Sinks { links, delivery, .. } = &mut self.sinks;
        match note {
            Note::Up(link) => {
                delivery.link_publishers.insert(link.id);
                let link: Rc<Link> = Rc::from(link);
                if link.role == Role::Outbound {
                    links.outbound_gateways.push(Rc::clone(&link));
                }
                if link.takes_mqtt_claims {
                    links.mqtt_routes.push(Rc::clone(&link));
                }
                links.directory.insert(link.id, Rc::clone(&link));
                links.count_place(&link, true);
                links.task_homes.on_link_up(&link, turn.now);
                if let Some(view) = self.accounts.shared_index.as_ref().filter(|_| !link.is_leaf()) {
                    view.add_link(Rc::clone(&link));
                }
                self.remember_leaf_if_silent(&link, turn);
                self.mqtt.on_link_up(link);
            }
            Note::Interest { link, account, key, weight } => {
                self.apply_peer_interest(link, account, &key, weight, turn);
            }
            Note::Congested(link, is_congested) => links.directory[&link].is_congested.set(is_congested),
            Note::Down(link) => {
                links.directory[&link].is_up.set(false);
                links.count_place(&Rc::clone(&links.directory[&link]), false);
                links.outbound_gateways.retain(|other| other.id != link);
                links.mqtt_routes.retain(|other| other.id != link);
                self.mqtt.on_link_down(link);
            }
            Note::RoundTrip(link, nanos) => links.directory[&link].gateway.round_trip_nanos.set(nanos),
            Note::Gone(link) => {
                delivery.link_publishers.remove(&link);
                links.directory.remove(&link);
                self.accounts.shared_index.iter().for_each(|view| view.remove_link(link));
            }
            Note::OfferAnswered { link, task, answer } => self.sinks.close_offer(link, task, answer, turn),
            Note::StreamsStarted => links.have_streams_started = true,
            Note::StreamsKnown => links.knows_all_streams = true,
            Note::StreamsListed(link) => {
                let link = Rc::clone(&links.directory[&link]);
                link.gateway.has_listed_streams.set(true);
                self.announcer().forget_remote_streams(&link.gateway.cluster, false, turn);
            }
            Note::StreamsSettled(link) => {
                let link = Rc::clone(&links.directory[&link]);
                self.announcer().forget_remote_streams(&link.gateway.cluster, true, turn);
            }
            Note::Region(name, report) => self.apply_region_report(name, report, turn),
            Note::ForgetCluster(name) => {
                self.announcer().forget_remote_streams(&name, false, turn);
                self.forget_task_leaf(&name, turn);
            }
            Note::TaskHome(account, home) => links.task_homes.add(account, *home),
            Note::SlowReader { shard, account, subject, is_slow } => {
                let topic = Topic::new(account, &subject, Some(SLOW_GROUP));
                self.announcer().record_interest(&topic, &Holder::Clients(shard), is_slow.into(), turn);
            }
            Note::MqttClaim(account, claim) => self.apply_claim(account, claim, turn),
            Note::MqttLeaseLapse(account) => self.mqtt.on_lease_lapse(account, turn),
            Note::MqttClaimAnswer(answer) => turn.follow_ups.push(FollowUp::MqttClaimAnswer(answer)),
            Note::MqttFrame(frame) => self.mqtt.take_frame(frame, &self.sinks.limits, turn),
            Note::Trace(part) => self.add_trace_part(&part, turn),
            Note::Capacity { shard, account, name, pattern, weight } => {
                let group = (account, name.into());
                self.ack_exchange().apply_shard_capacity(shard, &group, &pattern, weight, turn);
            }
            Note::MemberFilter(filter, joins) => self.sinks.member_filters.apply(*filter, joins, turn),
            Note::PushConsumers { shard, has_some: true } => {
                self.sinks.mesh.interest.consumer_shards.insert(shard);
            }
            Note::PushConsumers { shard, .. } => self.sinks.mesh.interest.consumer_shards.remove(shard),
            Note::PassesOnInterest(shard) => self.begin_listing(shard, turn),
            Note::SharedInterest { link, account, pattern } => {
                let holder = Holder::Peer(Rc::clone(&links.directory[&link]), None);
                self.announcer().record_interest(&Topic::new(account, &pattern, None), &holder, 1, turn);
            }
            Note::Barrier => {}
            Note::Emptied => links.emptied_shards += 1,
            Note::Report(report) => turn.follow_ups.push(FollowUp::LinkReport(report)),
            Note::Order(order) => turn.follow_ups.push(FollowUp::LinkOrder(order)),
        }
    }

    /// Makes a link of this shard known to all shards, and starts announcing interest on it.
    pub fn link_up(&mut self, link: Link, turn: &mut Turn<'_>) -> Rc<Link> {
        turn.counters.add(Counter::LinksEstablished, 1);
        let id = link.id;
        self.tell_all_shards(Note::Up(Box::new(link)), turn);
        let links = &mut self.sinks.links;
        let link = Rc::clone(&links.directory[&id]);
        links.ports.insert(id.connection, Port::new(Rc::clone(&link)));
        links.by_place.entry(link.place.clone()).or_default().push(Rc::clone(&link));
        *links.count_of(&link) += 1;
        if link.role != Role::Outbound {
            self.announce_all(&link);
        }
        self.request_shared_interest(&link, turn);
        link
    }

    pub fn announce_all(&mut self, link: &Rc<Link>) {
        let first = if let Place::Leaf(account) = link.place { account } else { AccountId::GLOBAL };
        self.sinks.links.jobs.push_back(Job::Announce(Rc::clone(link), Topic::before(first)));
        if self.registry.settings.is_some() && link.needs_registry() {
            self.sinks.links.jobs.push_back(Job::Registry(Rc::clone(link), first));
        }
    }

    /// Stops using a link at once. Its interest is withdrawn over the next turns.
    pub fn link_down(&mut self, link: &Rc<Link>, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::LinksLost, 1);
        self.tell_all_shards(Note::Down(link.id), turn);
        let links = &mut self.sinks.links;
        *links.count_of(link) -= 1;
        let alike = links.by_place.get_mut(&link.place).expect("the link was up");
        alike.retain(|other| other != link);
        if alike.is_empty() {
            links.by_place.remove(&link.place);
        }
        links.jobs.push_back(Job::Withdraw(link.id.connection));
    }
}
