//! Handles client input to a consumer: acknowledgements, flow control replies and new pull requests.

use super::delivery::StreamView;
use super::progress::{Death, Next, Pair, Standing};
use super::pull::Pull;
use super::state::Consumer;
use crate::base::codes::texts;
use crate::base::delivery::Delivery;
use crate::base::node::NodeId;
use crate::config::consumer::AckPolicy;
use crate::context::content::Status;
use crate::context::input::Input;
use crate::context::reply::{Client, Ingress, Reply};
use crate::context::turn::Turn;
use ringbolt_protocol::ack::{AckKind, parse_ack};
use ringbolt_protocol::{decimal, headers};

/// With up to this many waiting pull requests, a new request may trigger a check for abandoned ones.
const SWEPT_PULLS_MAX: usize = 512;

impl Consumer {
    /// Handles a message on an ack subject. Returns whether the client should get a confirmation.
    pub fn acknowledge(
        &mut self,
        delivery: Delivery,
        payload: &[u8],
        reply: &Reply,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let sequence = delivery.sequence;
        let now = turn.clock.now;
        if sequence > self.progress.delivered.stream_seq {
            return false;
        }
        self.times.active = Some(now);
        if matches!(payload, b"" | b"+ACK") {
            self.on_ack(delivery, origin, turn);
            return true;
        }
        // nats-server ignores `+ACK` and `+WPI` with an argument. Members of a group may add their load.
        let is_group = self.is_durable_group();
        let ack =
            parse_ack(if is_group { payload.trim_ascii() } else { payload }).filter(|(kind, argument)| {
                is_group || argument.is_empty() || !matches!(kind, AckKind::Ack | AckKind::Progress)
            });
        let pending = self.progress.pending.get(&sequence).copied();
        // Any acknowledgement ends or replaces a logged delay.
        self.has_progress_changed |= pending.is_some_and(|pending| pending.not_before > 0);
        match (ack, pending) {
            (Some((AckKind::Ack, _)), _) => self.on_ack(delivery, origin, turn),
            (Some((AckKind::Next, request)), _) => {
                self.on_ack(delivery, origin, turn);
                self.pull(request, reply.clone(), origin, turn);
                return false;
            }
            // Unless the host confirms dead letters, the dead-letter stream's publish ack arrives here.
            (None, _) if !turn.host.confirms_dead_letters() && payload.starts_with(br#"{"stream""#) => {
                self.confirm_dead_letter(delivery, origin, turn);
            }
            (_, Some(pending)) if pending.death.is_some() => {}
            (Some((AckKind::Progress, _)), Some(pending)) if !matches!(pending.next, Next::Queued(_)) => {
                self.progress.reschedule(sequence, Next::Timer(now + self.config.wait(pending.deliveries)));
            }
            (Some((AckKind::Nak(delay), _)), Some(pending)) => {
                self.on_nak(delivery, delay, pending, origin, turn);
            }
            (Some((AckKind::Term, reason)), _) => {
                if self.has_dead_letters() {
                    self.mark_dead_letter(sequence, Death::Rejected);
                } else {
                    self.settle(delivery, origin, turn);
                }
                self.advise_terminated(delivery, &String::from_utf8_lossy(reason.trim_ascii()), origin, turn);
            }
            _ => {}
        }
        true
    }

    /// Settles a dead-lettered message now that another stream has stored it.
    pub fn confirm_dead_letter(
        &mut self,
        delivery: Delivery,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        if self.progress.pending.get(&delivery.sequence).is_some_and(|pending| pending.death.is_some()) {
            self.times.active = Some(turn.clock.now);
            self.settle(delivery, origin, turn);
            self.forget(delivery.sequence);
        }
    }

    /// Handles the reply to a flow control request. Under the flow control ack policy, the reply also
    /// acknowledges all messages up to the last one that the receiver has stored.
    #[inline(never)]
    pub fn on_flow_reply(&mut self, input: Input<'_>, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        let number = |name| headers::find(input.headers, name).and_then(|text| decimal::parse(text, 19));
        if self.window.on_reply(input.subject)
            && self.config.ack_policy == AckPolicy::FlowControl
            && let Some(last) = number("Nats-Last-Stream").filter(|last| (1..origin.end).contains(last))
        {
            let sequence = last.min(self.progress.delivered.stream_seq);
            let consumer_seq = number("Nats-Last-Consumer").unwrap_or(0);
            self.on_ack(Delivery { deliveries: 1, sequence, consumer_seq }, origin, turn);
        }
    }

    pub(super) fn on_ack(&mut self, delivery: Delivery, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        if !self.config.sample_freq.is_empty() {
            self.sample(delivery, origin, turn);
        }
        self.settle(delivery, origin, turn);
    }

    /// Settles a message. Under a cumulative ack policy, also settles all earlier pending messages.
    fn settle(&mut self, delivery: Delivery, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        let last = delivery.sequence;
        let floor = self.progress.floor;
        self.times.acknowledged = turn.clock.unix;
        let is_cumulative = matches!(self.config.ack_policy, AckPolicy::All | AckPolicy::FlowControl);
        while is_cumulative
            && let Some((first, _)) = self.progress.pending.first().filter(|&(first, _)| first < last)
        {
            turn.budget.charge(4);
            self.progress.set(first, Standing::Settled);
            origin.settled.push(first);
        }
        if self.progress.settle(last) {
            origin.settled.push(last);
        }
        if is_cumulative && last > floor.stream_seq {
            let consumer_seq =
                delivery.consumer_seq.max(floor.consumer_seq).min(self.progress.delivered.consumer_seq);
            self.progress.floor = Pair { consumer_seq, stream_seq: last };
        }
        self.has_progress_changed = true;
    }

    /// Ends the waiting pulls, and queues all pending messages for redelivery in their order.
    #[cold]
    fn rewind(&mut self, account: &str, turn: &mut Turn<'_>) {
        self.pulls.end_if(|_| true, &Status::new(409, texts::PULL_REPLACED), account, turn);
        let pending: Vec<u64> = self.progress.pending.keys().collect();
        turn.budget.charge(4 * pending.len());
        for sequence in pending {
            self.progress.queue_redelivery(sequence);
        }
        self.is_rewound = true;
    }

    /// At the memory limit, at most two pull requests may wait.
    fn has_capacity_for_pull(&self, turn: &Turn<'_>) -> bool {
        !self.pulls.is_full(&self.config) && (!turn.common.is_out_of_memory || self.pulls.count() <= 1)
    }

    /// Queues a pull request, or replies with a status if the request is refused or need not wait.
    pub fn pull(&mut self, payload: &[u8], reply: Reply, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        if reply.subject.is_empty() {
            // A shard reports a closed connection in this way.
            if turn.is_internal(reply.client)
                && let Ok((node, requester)) = postcard::from_bytes::<(Option<NodeId>, _)>(payload)
            {
                let ingress = node.map(|node| Ingress { node, interest_due: 0 });
                self.pulls.drop_those_of(Client { requester, ingress }, turn);
            }
            return;
        }
        let to = reply.within(origin.account);
        let pull = match Pull::read(payload, reply.clone(), &self.config, turn.clock.now) {
            Ok(pull) => pull,
            Err(status) => return turn.status(to, &status),
        };
        if turn.common.is_shutting_down {
            return pull.end(&Status::new(409, "Server Shutdown"), origin.account, turn);
        }
        self.times.active = Some(turn.clock.now);
        if origin.traits.has_rewinding_pulls {
            if pull.rewinds {
                self.rewind(origin.account, turn);
                turn.status_with(to, &Status::HEARTBEAT, format_args!("{}", self.heartbeat_headers()));
            } else if self.config.ack_policy == AckPolicy::All && !self.is_rewound {
                return turn.status(to, &Status::new(409, "Leadership Change"));
            }
        }
        if !self.renew_pin(&pull, turn.clock.now) {
            return turn.status(to, &Status::new(423, "Nats-Pin-Id mismatch"));
        }
        // Drop abandoned requests that would displace this one. Long queues are checked once per second.
        let competes = pull.no_wait && self.backlog.count() > 0 && self.pulls.count() > 0;
        if (competes || self.pulls.is_full(&self.config)) && self.pulls.count() <= SWEPT_PULLS_MAX {
            self.look(origin, turn);
        }
        let mut available = self.backlog.count() + self.progress.redeliveries().len() as u64;
        if let Some(lanes) = &self.lanes {
            available += self.parked() + lanes.staged.len() as u64;
        }
        turn.budget.charge(if pull.no_wait { self.pulls.count() / 16 } else { 0 });
        if pull.no_wait && pull.expires.is_none() && available == 0 && self.backlog.is_counted() {
            turn.status(to, &Status::new(404, "No Messages"));
        } else if pull.no_wait && available > 0 && available < self.pulls.wanted() {
            turn.status(to, &Status::new(408, "Requests Pending"));
        } else if self.has_capacity_for_pull(turn) {
            self.pulls.admit(pull, turn);
        } else if pull.heartbeat.is_none() {
            turn.status(to, &Status::new(409, "Exceeded MaxWaiting"));
        }
    }
}
