//! What a client says to a consumer: acknowledgements and pull requests.

use super::delivery::Origin;
use super::progress::{Death, Next, Pair, Standing};
use super::pull::Pull;
use super::state::Consumer;
use crate::config::consumer::AckPolicy;
use crate::content::Status;
use crate::host::Reply;
use crate::turn::Turn;
use ringbolt_protocol::ack::{AckKind, parse_ack};
use serde_json::json;

/// Requests that are looked at for one that is no longer wanted, when there is no room for another.
const LOOKED_AT_MAX: usize = 512;

/// The numbers of a delivery's reply subject.
#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    pub deliveries: u64,
    pub sequence: u64,
    pub consumer_seq: u64,
}

impl Consumer {
    /// Returns whether it is to be confirmed.
    pub fn acknowledge(
        &mut self,
        delivery: Delivery,
        words: &[u8],
        reply: &Reply,
        origin: &mut Origin<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (Delivery { deliveries, sequence, consumer_seq }, now) = (delivery, turn.clock.now);
        if sequence > self.progress.delivered.stream_seq {
            return false;
        }
        self.times.active = Some(now);
        if matches!(words, b"" | b"+ACK") {
            self.settle(delivery, origin, turn);
            return true;
        }
        let about =
            || json!({ "consumer_seq": consumer_seq, "stream_seq": sequence, "deliveries": deliveries });
        // nats-server ignores `+ACK` and `+WPI` with an argument. Members of a group may add their load.
        let is_group = self.is_of_group();
        let ack = parse_ack(if is_group { words.trim_ascii() } else { words }).filter(|(kind, argument)| {
            is_group || argument.is_empty() || !matches!(kind, AckKind::Ack | AckKind::Progress)
        });
        let pending = self.progress.pending.get(&sequence).copied();
        // Any acknowledgement ends or replaces a logged delay.
        self.has_moved |= pending.is_some_and(|pending| pending.not_before > 0);
        match (ack, pending) {
            (Some((AckKind::Ack, _)), _) => self.settle(delivery, origin, turn),
            (Some((AckKind::Next, request)), _) => {
                self.settle(delivery, origin, turn);
                self.pull(request, reply.clone(), origin, turn);
                return false;
            }
            (None, _) if !turn.host.confirms_dead_letters() && words.starts_with(br#"{"stream""#) => {
                self.confirm_dead_letter(delivery, origin, turn);
            }
            (_, Some(pending)) if pending.death.is_some() => {}
            (Some((AckKind::Progress, _)), Some(pending)) if !matches!(pending.next, Next::Line(_)) => {
                self.progress.reschedule(sequence, Next::Timer(now + self.config.wait(pending.deliveries)));
            }
            (Some((AckKind::Nak(delay), _)), Some(pending)) => {
                self.advise(("MSG_NAKED", "nak"), about(), origin, turn);
                match (delay, pending.next) {
                    (Some(nanos), _) => {
                        self.progress.delay(sequence, nanos, turn.clock);
                        self.has_moved = true;
                    }
                    (None, Next::Line(_)) => {}
                    (None, _) if self.is_of_group() => self.retry(sequence, origin, turn),
                    (None, _) => self.progress.line_up(sequence),
                }
            }
            (Some((AckKind::Term, reason)), _) => {
                if !self.condemn(sequence, Death::Rejected) {
                    self.settle(delivery, origin, turn);
                }
                let mut about = about();
                about["reason"] = String::from_utf8_lossy(reason.trim_ascii()).into();
                self.advise(("MSG_TERMINATED", "terminated"), about, origin, turn);
            }
            _ => {}
        }
        true
    }

    /// Settles a dead-lettered message now that another stream has stored it.
    pub fn confirm_dead_letter(&mut self, delivery: Delivery, origin: &mut Origin<'_>, turn: &mut Turn<'_>) {
        if self.progress.pending.get(&delivery.sequence).is_some_and(|pending| pending.death.is_some()) {
            self.times.active = Some(turn.clock.now);
            self.settle(delivery, origin, turn);
        }
    }

    fn settle(&mut self, delivery: Delivery, origin: &mut Origin<'_>, turn: &mut Turn<'_>) {
        let (last, floor) = (delivery.sequence, self.progress.floor);
        self.times.acknowledged = turn.clock.unix;
        while self.config.ack_policy == AckPolicy::All
            && let Some((&first, _)) = self.progress.pending.range(..last).next()
        {
            turn.budget.charge(4);
            self.progress.set(first, Standing::Settled);
            origin.settled.push(first);
        }
        if self.progress.settle(last) {
            origin.settled.push(last);
        }
        if self.config.ack_policy == AckPolicy::All && last > floor.stream_seq {
            let consumer_seq =
                delivery.consumer_seq.max(floor.consumer_seq).min(self.progress.delivered.consumer_seq);
            self.progress.floor = Pair { consumer_seq, stream_seq: last };
        }
        self.has_moved = true;
    }

    pub fn pull(&mut self, words: &[u8], reply: Reply, origin: &mut Origin<'_>, turn: &mut Turn<'_>) {
        if reply.subject.is_empty() {
            return;
        }
        let to = reply.within(origin.account);
        let pull = match Pull::read(words, reply.clone(), &self.config, turn.clock.now) {
            Ok(pull) => pull,
            Err(status) => return turn.status(to, &status),
        };
        self.times.active = Some(turn.clock.now);
        // Many are looked at once a second anyway.
        let competes = pull.no_wait && self.backlog.count() > 0 && self.pulls.count() > 0;
        if (competes || self.pulls.is_full(&self.config)) && self.pulls.count() <= LOOKED_AT_MAX {
            self.look(origin.account, turn);
        }
        let ready = self.backlog.count() + self.progress.line().len() as u64;
        turn.budget.charge(if pull.no_wait { self.pulls.count() / 16 } else { 0 });
        if pull.no_wait && pull.expires.is_none() && ready == 0 && self.backlog.is_counted() {
            turn.status(to, &Status::new(404, "No Messages"));
        } else if pull.no_wait && ready > 0 && ready < self.pulls.wanted() {
            turn.status(to, &Status::new(408, "Requests Pending"));
        } else if !(self.pulls.is_full(&self.config) || turn.common.is_tight && self.pulls.count() > 1) {
            self.pulls.push(pull);
        } else if pull.heartbeat.is_none() {
            turn.status(to, &Status::new(409, "Exceeded MaxWaiting"));
        }
    }
}
