//! A request that has many replies.

use crate::bus::Bus;
use crate::reply::Outcome;
use ringbolt_client::{Client, Error, Message, Publish, SlowConsumer, Subscribe, Subscriber};
use tokio::time::{Instant, timeout_at};

/// An inbox on a connection of its own, so that a flood delays no other call and a refusal is its own.
pub struct Replies {
    client: Client,
    inbox: String,
    subscriber: Subscriber,
}

impl Replies {
    pub async fn open(bus: &Bus) -> Outcome<Replies> {
        let client = bus.connect().await?;
        let inbox = client.new_inbox();
        // A policy that drops messages would leave an unnoticed gap in an answer.
        let subscriber =
            client.subscribe(Subscribe::new(&inbox).slow_consumer(SlowConsumer::Disconnect)).await?;
        Ok(Replies { client, inbox, subscriber })
    }

    pub async fn request(&self, subject: &str, payload: &[u8]) -> Result<(), Error> {
        self.client.send(Publish::new(subject, payload).reply(&self.inbox)).await?;
        self.client.flush().await
    }

    /// The next reply, or `None` from the deadline on.
    pub async fn next(&self, deadline: Instant) -> Result<Option<Message>, Error> {
        // During a flood the subscriber is always ready, so it would neither yield nor time out.
        tokio::task::coop::consume_budget().await;
        if Instant::now() >= deadline {
            return Ok(None);
        }
        let Ok(reply) = timeout_at(deadline, self.subscriber.next()).await else { return Ok(None) };
        let reply = reply.ok_or(Error::Closed)??;
        match reply.headers.status() {
            Some((503, _)) => Err(Error::NoResponders),
            _ => Ok(Some(reply)),
        }
    }
}
