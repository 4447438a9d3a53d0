//! Adds the names of clients and streams to trace events, and sends them to the shard that reports them.

use super::ShardState;
use crate::clients::Client;
use crate::cluster::notes::Note;
use crate::event::turn::Turn;
use crate::monitoring::traces::{Named, TracePart, Unnamed, shortened};
use serde_json::Value;

impl ShardState {
    pub(super) fn send_trace_part(&mut self, part: TracePart<Unnamed>, turn: &mut Turn<'_>) {
        let TracePart { ticket, at, events, forwarded, hops, is_incomplete } = part;
        if ticket.shard != self.bus.sinks.own && self.bus.sinks.mesh.is_overfull(ticket.shard) {
            return;
        }
        let time = self.bus.identity.time_text(at);
        let encode = |(mut event, named): Unnamed| {
            named.and_then(|named| self.add_name(&mut event, named, turn));
            event["ts"] = time.as_str().into();
            event.as_object_mut().expect("an object").retain(|_, value| !value.is_null() && value != "");
            event.to_string()
        };
        let events = events.into_iter().map(encode).collect();
        let part = TracePart { ticket, at, events, forwarded, hops, is_incomplete };
        self.bus.tell_shard(ticket.shard, Note::Trace(Box::new(part)), turn);
    }

    fn add_name(&self, event: &mut Value, named: Named, turn: &mut Turn<'_>) -> Option<()> {
        match named {
            Named::Client(id) => {
                let client = self.clients.get(id)?;
                event["cid"] = client.sender().number.into();
                event["name"] = match client {
                    Client::Nats(client) => shortened(&client.options.name).into(),
                    Client::Native(client) => shortened(&client.handshake.name).into(),
                    Client::Mqtt(client) => shortened(&client.client_id).into(),
                    Client::Link(_) => return None,
                };
            }
            Named::Stream(account, id) => {
                let (streams, account) = (&self.streams.as_ref()?.streams, self.bus.accounts.name(account));
                let mut names = streams.names(account).inspect(|_| turn.charge(4));
                event["stream"] = names.find(|name| streams.find(account, name) == Some(id))?.into();
            }
        }
        Some(())
    }
}
