//! Ways to connect a client, and its requests around a run.

use super::answers::unexpected;
use super::endpoint::{Endpoint, Shard};
use super::layout::{Layout, Life, Place};
use super::load::Listener;
use super::turns::Client;
use crate::dialect::{Dialect, Message, Outgoing};
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// Subscriptions of a lone connection: for answers of the API, to publishes, to acks, and to direct gets.
const API: u32 = 1;
pub const STORED: u32 = 2;
pub const ACKED: u32 = 3;
pub const GOT: u32 = 4;
const CLUSTER_TIME_MAX: Duration = Duration::from_secs(10);

impl Client {
    /// Logs in all connections of a layout.
    pub fn open(layout: Layout) -> Result<Client, String> {
        let Endpoint { dialect, transport, .. } = layout.nodes[0].clone();
        let mut client = Client::new(layout)?;
        match client.log_in(&mut ()) {
            // That is what the native port does.
            Err(error) if dialect == Dialect::Nats && error.ends_with(&transport.closed_unanswered()) => {
                Err(format!("{error}; streams and tasks need a NATS port, such as 4222"))
            }
            logged_in => logged_in.map(|()| client),
        }
    }

    /// A lone connection with an inbox.
    pub fn connect(node: &Endpoint) -> Result<Client, String> {
        Client::connect_to_shard(std::slice::from_ref(node), None)
    }

    /// The same to the first node. The others are those that it can move to.
    pub fn connect_to_shard(nodes: &[Endpoint], shard: Option<Shard>) -> Result<Client, String> {
        let mut client = Client::open(lone(nodes.to_vec(), shard))?;
        client.subscribe_inbox();
        Ok(client)
    }

    /// A lone connection that examines a server or cleans up, and so goes on after a signal.
    pub fn probe(node: &Endpoint, patience: Duration) -> Result<Client, String> {
        let mut node = node.clone();
        node.transport.shm = false;
        let mut client = Client::new(lone(vec![node], None))?;
        (client.patience, client.heeds_signals) = (patience, false);
        client.log_in(&mut ())?;
        client.subscribe_inbox();
        Ok(client)
    }

    /// Needed again after the connection has moved.
    pub fn subscribe_inbox(&mut self) {
        self.session.renew_inbox();
        for _ in API..=GOT {
            self.session.listen("*");
        }
    }

    /// Asks `$JS.API.<subject>`, while nothing else is under way.
    pub fn api(&mut self, subject: &str, body: &Value) -> Result<Value, String> {
        self.request(&format!("$JS.API.{subject}"), "", body).map_err(|fault| format!("{subject}: {fault}"))
    }

    /// Sends one request, and returns its answer in JSON unless that is an error.
    pub fn request(&mut self, subject: &str, headers: &str, body: &Value) -> Result<Value, String> {
        self.ask(subject, headers, body, |answer| !answer.is_null() && answer.get("error").is_none())
    }

    /// The same with any answer that `is_fine`. One that is no JSON is null, and a status is an error.
    pub fn ask(
        &mut self,
        subject: &str,
        headers: &str,
        body: &Value,
        is_fine: fn(&Value) -> bool,
    ) -> Result<Value, String> {
        let (body, mut answer) = (if body.is_null() { String::new() } else { body.to_string() }, Value::Null);
        self.session.request(subject, API, headers, body.as_bytes());
        self.finish(&mut Listener::new(1, |message: &Message<'_>, _| {
            answer = serde_json::from_slice(message.payload).unwrap_or_default();
            match is_fine(&answer) && !message.headers.starts_with(b"NATS/1.0 5") {
                true => Ok(true),
                false => Err(unexpected("a successful response", message)),
            }
        }))?;
        Ok(answer)
    }
}

fn lone(nodes: Vec<Endpoint>, shard: Option<Shard>) -> Layout {
    let places = vec![Place { shard: shard.filter(|shard| shard.count > 1), ..Place::default() }];
    Layout { nodes, places, life: Life::Lone, drivers: 1 }
}

/// Waits until the nodes are connected, and each knows the subscriptions that the others have confirmed.
///
/// A server confirms a subscription before its peers have heard of it, and messages sent in between would
/// count as lost. Interest travels in order, so a later subscription that works proves the earlier ones.
pub fn await_cluster(nodes: &[Endpoint]) -> Result<(), String> {
    if nodes.len() == 1 {
        return Ok(());
    }
    let places = (0..nodes.len()).map(|node| Place { node, ..Place::default() }).collect();
    let mut client = Client::open(Layout { nodes: nodes.to_vec(), places, life: Life::Lasting, drivers: 1 })?;
    let (began, mut heard) = (Instant::now(), BTreeSet::new());
    client.session.renew_inbox();
    // A new link sends the existing interest in any order, so only the second round is sure to follow it.
    for round in 1..=2 {
        let subject = client.session.next_inbox(&round.to_string());
        (0..nodes.len()).for_each(|node| client.session.select(node).subscribe(round, &subject, None));
        let pairs = (0..nodes.len()).flat_map(|from| (0..nodes.len()).map(move |to| (from, to)));
        while let Some((from, to)) =
            pairs.clone().find(|&(from, to)| !heard.contains(&(round, vec![from as u8], to)))
        {
            if began.elapsed() > CLUSTER_TIME_MAX {
                let [from, to] = [from, to].map(|node| &nodes[node].address);
                return Err(format!("messages from {from} do not reach {to}: are both in one cluster?"));
            }
            (0..nodes.len())
                .for_each(|node| client.session.select(node).put(Outgoing::to(&subject), &[node as u8]));
            let mut listener = Listener::new(0, |message: &Message<'_>, session| {
                Ok(heard.insert((message.subscription, message.payload.to_vec(), session.selected())))
            });
            client.idle(&mut listener, Duration::from_millis(5))?;
        }
    }
    Ok(())
}
