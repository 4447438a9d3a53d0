//! Leaves one connection per client id in a cluster. A new connection claims its id on all shards and nodes,
//! and each shard answers.

use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::bus::fan_out::FanOut;
use crate::cluster::link::Link;
use crate::cluster::notes::{ClaimAnswer, MqttClaim, Note};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::{Message, Payload, Publication};
use serde::{Deserialize, Serialize};
use std::rc::Rc;

/// The subject and the queue group of a claim on a route.
const SUBJECT: &str = "$MQTT.claim";
const GROUP: &[u8] = b"$RB.mqtt";
/// What the shares of a server's shards add up to, at least.
const SERVER_SHARES: u32 = 1 << 20;

#[derive(Serialize, Deserialize)]
enum Frame<'a> {
    Claim { account: &'a str, claim: MqttClaim },
    Answer(ClaimAnswer),
}

impl Bus {
    /// Sends a claim to the other shards and nodes. Returns the sum of the shares of all answers, including
    /// that of this shard.
    pub fn announce_claim(&mut self, account: AccountId, claim: MqttClaim, turn: &mut Turn<'_>) -> u64 {
        let mut servers = 1;
        if let Some(own) =
            self.accounts.access().account(account.0).filter(|_| !self.sinks.links.mqtt_routes.is_empty())
        {
            let bytes = Frame::Claim { account: &own.name, claim: claim.clone() }.encoded();
            for link in self.sinks.links.mqtt_routes.clone() {
                servers += u64::from(self.send_claim_frame(&link, &bytes, turn));
            }
        }
        self.sinks.tell_other_shards(&Note::MqttClaim(account, Box::new(claim)), turn);
        servers * u64::from(SERVER_SHARES)
    }

    /// Returns whether the link's permissions allow it.
    fn send_claim_frame(&mut self, link: &Rc<Link>, bytes: &[u8], turn: &mut Turn<'_>) -> bool {
        let is_allowed = link.may_send(SUBJECT);
        if is_allowed {
            let publication = &Publication { payload: Payload::Copied(bytes), ..Publication::EMPTY };
            let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash: 0, hops: 0, foreign: false };
            fan_out.send_on(link, GROUP, &Message { subject: SUBJECT, publication }, turn);
        }
        is_allowed
    }

    /// Takes a message from a link if it is a claim or an answer.
    pub fn receive_claim(&mut self, link: &Link, queues: &[u8], bytes: &[u8], turn: &mut Turn<'_>) -> bool {
        if !link.is_route() || queues != GROUP {
            return false;
        }
        match postcard::from_bytes(bytes) {
            Ok(Frame::Claim { account, claim }) => {
                let claim = Box::new(MqttClaim { route: Some(link.id), ..claim });
                match self.sinks.links.numbers.get(account) {
                    Some(&account) => self.tell_all_shards(Note::MqttClaim(account, claim), turn),
                    None => self.send_claim_answer(&claim, SERVER_SHARES, turn),
                }
            }
            Ok(Frame::Answer(answer)) => self.pass_claim_answer(answer, turn),
            Err(_) => {}
        }
        true
    }

    /// Tells this shard's owner of the client id, or answers if there is none.
    pub fn apply_claim(&mut self, account: AccountId, claim: Box<MqttClaim>, turn: &mut Turn<'_>) {
        self.mqtt.note_claim_token(claim.token);
        match self.mqtt.owner(account, &claim.client_id) {
            Some(owner) => turn.follow_ups.push(FollowUp::MqttClaim(owner, claim)),
            None => self.answer_claim(&claim, turn),
        }
    }

    pub fn answer_claim(&mut self, claim: &MqttClaim, turn: &mut Turn<'_>) {
        self.send_claim_answer(claim, SERVER_SHARES.div_ceil(self.limits().shards as u32), turn);
    }

    fn send_claim_answer(&mut self, claim: &MqttClaim, share: u32, turn: &mut Turn<'_>) {
        let answer = ClaimAnswer { claimant: claim.claimant, token: claim.token, share };
        let Some(route) = claim.route else { return self.pass_claim_answer(answer, turn) };
        let link = self.sinks.links.directory.get(&route).filter(|link| link.is_up.get() && !self.draining);
        if let Some(link) = link.cloned() {
            self.send_claim_frame(&link, &Frame::Answer(answer).encoded(), turn);
        }
    }

    fn pass_claim_answer(&mut self, answer: ClaimAnswer, turn: &mut Turn<'_>) {
        if usize::from(answer.claimant.shard) < self.limits().shards && !self.draining {
            self.tell_shard(answer.claimant.shard, Note::MqttClaimAnswer(answer), turn);
        }
    }
}

impl Frame<'_> {
    fn encoded(&self) -> Vec<u8> {
        postcard::to_extend(self, Vec::new()).expect("a vector takes everything")
    }
}
