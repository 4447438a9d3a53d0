//! Leaves one connection per client id in a cluster. A new connection claims its id on all shards and nodes.

use crate::base::ids::{AccountId, ConnectionId};
use crate::bus::Bus;
use crate::bus::fan_out::FanOut;
use crate::cluster::link::Link;
use crate::cluster::notes::{MqttClaim, Note};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::{Message, Payload, Publication};
use std::rc::Rc;

/// The subject and the queue group of a claim on a route.
const SUBJECT: &str = "$MQTT.claim";
const GROUP: &[u8] = b"$RB.mqtt";

impl Bus {
    /// A token above those of all claims that this shard has seen. Its low bits tell simultaneous ones apart.
    pub fn next_claim_token(&mut self, turn: &mut Turn<'_>) -> u64 {
        let tick = (self.identity.unix_epoch_nanos + turn.now.0).max(self.mqtt.last_token) >> 16;
        self.mqtt.last_token =
            (tick + 1) << 16 | u64::from(turn.random.below(1 << 9)) << 7 | u64::from(self.sinks.own);
        self.mqtt.last_token
    }

    /// Makes a connection the owner of its client id on this shard.
    pub fn own_client_id(
        &mut self,
        id: ConnectionId,
        account: AccountId,
        claim: &MqttClaim,
        turn: &mut Turn<'_>,
    ) -> Rc<str> {
        let client_id: Rc<str> = claim.client_id.as_str().into();
        if let Some(earlier) = self.mqtt.owners.insert((account, Rc::clone(&client_id)), id) {
            turn.follow_ups.push(FollowUp::MqttClaim(earlier, Box::new(claim.clone())));
        }
        client_id
    }

    pub fn release_client_id(&mut self, id: ConnectionId, account: AccountId, client_id: &Rc<str>) {
        let key = (account, Rc::clone(client_id));
        if self.mqtt.owners.get(&key) == Some(&id) {
            self.mqtt.owners.remove(&key);
        }
    }

    pub fn announce_claim(&mut self, account: AccountId, claim: MqttClaim, turn: &mut Turn<'_>) {
        if let Some(own) =
            self.accounts.access().account(account.0).filter(|_| !self.sinks.links.mqtt_routes.is_empty())
        {
            let bytes =
                postcard::to_extend(&(&own.name, &claim), Vec::new()).expect("a vector takes everything");
            let publication = &Publication { payload: Payload::Copied(&bytes), ..Publication::EMPTY };
            for link in self.sinks.links.mqtt_routes.clone().iter().filter(|link| link.may_send(SUBJECT)) {
                let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash: 0, hops: 0, foreign: false };
                fan_out.send_on(link, GROUP, &Message { subject: SUBJECT, publication }, turn);
            }
        }
        self.sinks.tell_other_shards(&Note::MqttClaim(account, Box::new(claim)), turn);
    }

    /// Takes a message from a link if it is a claim.
    pub fn receive_claim(&mut self, link: &Link, queues: &[u8], bytes: &[u8], turn: &mut Turn<'_>) -> bool {
        let is_claim = link.is_route() && queues == GROUP;
        if is_claim
            && let Ok((name, claim)) = postcard::from_bytes::<(&str, MqttClaim)>(bytes)
            && let Some(&account) = self.sinks.links.numbers.get(name)
        {
            self.tell_all_shards(Note::MqttClaim(account, Box::new(claim)), turn);
        }
        is_claim
    }

    pub(in crate::bus) fn apply_claim(
        &mut self,
        account: AccountId,
        claim: Box<MqttClaim>,
        turn: &mut Turn<'_>,
    ) {
        self.mqtt.last_token = self.mqtt.last_token.max(claim.token.min(u64::MAX / 2));
        if let Some(&owner) = self.mqtt.owners.get(&(account, claim.client_id.as_str().into())) {
            turn.follow_ups.push(FollowUp::MqttClaim(owner, claim));
        }
    }
}
