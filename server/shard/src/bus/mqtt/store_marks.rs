//! Marks a live message for each store that has it, so that the sessions of those stores skip it.

use super::store_access::{MqttStores, store_id};
use crate::base::ids::AccountId;
use crate::bus::Bus;
use crate::bus::tracing::recording::Rewritten;
use crate::cluster::Role;
use crate::cluster::link::Link;
use crate::delivery::mqtt_output::{copied_mark, marks_in, stored_mark};
use crate::event::turn::Turn;
use crate::message::Message;
use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::MQTT_STORED;

/// The marks must fit the space that links leave for the headers of servers.
const MARKS_MAX: usize = 64;

type MarkOf = fn(u64, &str) -> u64;

/// The id with which a leaf node tells its hub that it has sent the message to be stored.
fn id_for_hub(hub: &Link) -> u64 {
    store_id(&hub.server_id, &hub.remote_account)
}

impl MqttStores<'_> {
    /// Adds the marks to the header block at the end of `bytes`. `own` is the id of this server's store.
    pub fn mark_as_stored(&self, (account, own): (AccountId, u64), subject: &str, bytes: &mut Vec<u8>) {
        bytes.truncate(bytes.len() - b"\r\n".len());
        self.each_mark((account, own), subject, stored_mark, &mut |mark| {
            bytes.extend_from_slice(MQTT_STORED.as_bytes());
            bytes.extend_from_slice(b": ");
            decimal::put(bytes, mark);
            bytes.extend_from_slice(b"\r\n");
        });
        bytes.extend_from_slice(b"\r\n");
    }

    /// The sessions of a store that refuses copies get the live message too.
    fn each_mark(
        &self,
        (account, own): (AccountId, u64),
        subject: &str,
        mark_of: MarkOf,
        add: &mut dyn FnMut(u64),
    ) {
        let willing = self.peers(account).filter(|(_, store)| !store.is_refusing);
        for (link, id) in willing.filter_map(|(_, store)| store.source()).take(MARKS_MAX) {
            add(copied_mark(if link.is_leaf() { id_for_hub(link) } else { *id }, subject));
        }
        if let Some(hub) = self.hub(account) {
            add(mark_of(id_for_hub(hub), subject));
        }
        if self.may_store(account) {
            add(mark_of(own, subject));
        }
    }
}

impl Bus {
    /// Gives a message from a leaf link the marks of this side. `sent` is its header block on the wire. A
    /// false mark only keeps the peer's own message from sessions.
    #[inline(never)]
    pub fn translate_marks(
        &self,
        link: &Link,
        sent: &[u8],
        &Message { subject, publication }: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<Rewritten> {
        let (account, stores) = (publication.account, self.mqtt_stores());
        if !stores.takes_messages(account) {
            return None;
        }
        let mut marks: Vec<u64> = marks_in(sent).take(2 * MARKS_MAX).collect();
        if marks.is_empty() {
            return None;
        }
        let unmapped = self.unmapped.as_deref().and_then(|text| str::from_utf8(text).ok());
        let find = |id: u64, subject: &str| {
            let kinds: [MarkOf; 2] = [stored_mark, copied_mark];
            kinds.into_iter().find(|mark_of| marks.contains(&mark_of(id, subject)))
        };
        let own = stores.id(account);
        if link.role == Role::Hub {
            let id = store_id(&self.identity.server_id, self.sinks.links.name_of(account));
            let mark_of = find(id, unmapped.unwrap_or(subject))?;
            marks.clear();
            stores.each_mark((account, own), subject, mark_of, &mut |mark| marks.push(mark));
        } else {
            stores.hub(account).filter(|hub| hub.id == link.id)?;
            let ids = [&link.origin, &link.server_id].map(|place| store_id(place, &link.remote_account));
            let mark_of = ids.into_iter().find_map(|id| find(id, subject))?;
            marks = vec![mark_of(own, subject)];
        }
        let texts: Vec<String> = marks.iter().map(u64::to_string).collect();
        let lines: Vec<_> = texts.iter().map(|text| (MQTT_STORED, text.as_bytes())).collect();
        Some(Rewritten::new(publication, &lines, turn))
    }
}
