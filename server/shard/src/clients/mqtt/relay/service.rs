//! Carries out the requests of other servers.

use super::authors::{Withdrawal, listed_origin, reduce_to_list};
use super::frames::{Body, Ticket};
use super::late_states::Comparison;
use super::screen::{Screen, reads_messages};
use super::transport::{self, has_capacity};
use crate::base::ids::{AccountId, ConnectionId};
use crate::bus::Bus;
use crate::bus::mqtt::store_relay::{LEAF_SLOT, PEER_SLOT};
use crate::bus::mqtt::store_requests::{StoreAnswer, StoreRequest};
use crate::cluster::link::{Link, LinkId};
use crate::event::turn::Turn;
use crate::monitoring::incidents::Severity;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The memory of a request, excluding its texts.
const JOB_BYTES: usize = 768;

#[derive(Debug)]
struct Job {
    link: Rc<Link>,
    account: AccountId,
    ticket: Ticket,
    bytes: usize,
    reads_messages: bool,
    /// The origin whose messages the job lists from this server's store.
    listed_origin: Option<u64>,
    is_answered: bool,
    comparison: Option<Comparison>,
    withdrawal: Option<Withdrawal>,
}

impl Job {
    fn screen(&self) -> Screen<'_> {
        Screen::new(&self.link, self.account, &self.ticket.cluster)
    }

    fn admits(
        &self,
        screen: Screen<'_>,
        request: &mut StoreRequest,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Err(why) = screen.request(request, bus, turn) else { return true };
        let line = || format!("A request to the MQTT store is refused: {why}");
        bus.incidents.report(self.link.id.connection, Severity::Error, true, line, turn);
        false
    }

    fn ask(&self, number: u32, request: StoreRequest, bus: &mut Bus) {
        let slot = if self.link.is_leaf() { LEAF_SLOT } else { PEER_SLOT };
        bus.ask_mqtt_store(ConnectionId { slot, generation: number }, self.account, request);
    }

    fn answer(&self, answer: StoreAnswer, bus: &mut Bus, turn: &mut Turn<'_>) {
        let link = match self.link.is_leaf() {
            true => Some(Rc::clone(&self.link)),
            false => self.ticket.way_back(self.account, bus, turn),
        };
        if let Some(link) = link.filter(|_| self.is_answered) {
            transport::send(&link, self.account, self.ticket.clone().encode(Body::Answer(answer)), bus, turn);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Service {
    jobs: BTreeMap<u32, Job>,
    tickets: BTreeSet<(LinkId, Ticket)>,
    last: u32,
    link_bytes: BTreeMap<LinkId, usize>,
    bytes: usize,
}

fn bytes_of(request: &StoreRequest) -> usize {
    match request {
        StoreRequest::Write { batch, record } => {
            batch.len() + record.as_ref().map_or(0, |(_, own)| own.len())
        }
        StoreRequest::Define { patterns, .. } => {
            patterns.iter().map(|own| size_of::<String>() + own.len()).sum()
        }
        StoreRequest::ReadRetained { pattern, .. } | StoreRequest::ReadRecords { pattern, .. } => {
            pattern.len()
        }
        StoreRequest::ReadRecord(_) | StoreRequest::Pull(_) | StoreRequest::Settle(..) => 0,
    }
}

impl Service {
    /// A request is ignored if it is under way already, or if too many are. The peer repeats it.
    pub fn start(
        &mut self,
        (link, account, ticket): (&Rc<Link>, AccountId, Ticket),
        mut request: StoreRequest,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let key = (link.id, ticket.clone());
        let own_bytes = self.link_bytes.get(&link.id).copied().unwrap_or(0);
        if self.tickets.contains(&key) || !has_capacity(own_bytes, self.bytes, bus) {
            return;
        }
        let mut job = Job {
            link: Rc::clone(link),
            account,
            bytes: JOB_BYTES + 2 * (ticket.server_id.len() + ticket.cluster.len()) + bytes_of(&request),
            ticket,
            reads_messages: reads_messages(&request),
            is_answered: !matches!(request, StoreRequest::Settle(..)),
            comparison: None,
            withdrawal: None,
            listed_origin: None,
        };
        if link.is_leaf() && bus.mqtt_stores().is_local(account) {
            job.withdrawal = Withdrawal::take(&mut request, turn);
        }
        if !job.admits(job.screen(), &mut request, bus, turn) {
            return job.answer(request.failure(true), bus, turn);
        }
        if matches!(&request, StoreRequest::Write { batch, .. } if batch.is_empty()) {
            return job.answer(StoreAnswer::Written(0), bus, turn);
        }
        job.listed_origin = listed_origin(&request).filter(|_| bus.mqtt_stores().is_local(account));
        if let (StoreRequest::ReadRetained { pattern, .. }, Some(_)) = (&mut request, job.listed_origin) {
            ">".clone_into(pattern);
        }
        job.comparison = Comparison::of(&request, turn);
        if let Some(comparison) = &job.comparison {
            job.bytes += bytes_of(&request);
            request = comparison.next_request(turn);
        }
        self.last = self.last.wrapping_add(1);
        self.bytes += job.bytes;
        self.link_bytes.insert(link.id, own_bytes + job.bytes);
        self.tickets.insert(key);
        job.ask(self.last, request, bus);
        self.jobs.insert(self.last, job);
    }

    pub fn on_answer(&mut self, number: u32, mut answer: StoreAnswer, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(job) = self.jobs.get_mut(&number) else { return };
        if let (Some(mut withdrawal), StoreAnswer::Retained(page)) = (job.withdrawal.take(), &answer) {
            let mut screen = job.screen();
            screen.places = withdrawal.places(page, turn);
            if job.admits(screen, &mut withdrawal.write, bus, turn) {
                return job.ask(number, withdrawal.write, bus);
            }
            answer = withdrawal.write.failure(true);
        }
        if let Some(request) = job.comparison.as_mut().and_then(|own| own.on_answer(&answer, turn)) {
            match request {
                StoreRequest::Write { batch, .. } if batch.is_empty() => answer = StoreAnswer::Written(0),
                request => return job.ask(number, request, bus),
            }
        }
        let is_last = answer.is_last();
        if let (StoreAnswer::Retained(page), Some(origin)) = (&mut answer, job.listed_origin) {
            reduce_to_list(page, origin, turn);
        }
        job.screen().answer(&mut answer, job.reads_messages, bus, turn);
        job.answer(answer, bus, turn);
        if !is_last {
            return;
        }
        let Job { link, ticket, bytes, .. } = self.jobs.remove(&number).expect("the job exists");
        self.tickets.remove(&(link.id, ticket));
        self.bytes -= bytes;
        let left = self.link_bytes.remove(&link.id).expect("the link had a job") - bytes;
        if left > 0 {
            self.link_bytes.insert(link.id, left);
        }
    }

    pub fn check(&self) {
        assert_eq!(self.tickets.len(), self.jobs.len(), "MQTT requests of other servers");
        let sums: [usize; 2] =
            [self.jobs.values().map(|job| job.bytes).sum(), self.link_bytes.values().sum()];
        assert_eq!(sums, [self.bytes; 2], "bytes of MQTT requests of other servers");
    }
}
