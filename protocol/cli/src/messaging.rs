//! `pub`, `sub`, `request` and `reply`.

use crate::failure::{Failure, Result, Status, unanswered};
use crate::input::{Outgoing, Payload, duration};
use crate::output::{Output, message_json};
use clap::Args;
use ringbolt_client::{Ack, Client, Error, Message};
use serde_json::json;
use std::num::NonZeroU64;
use std::time::Duration;

#[derive(Args)]
pub struct Pub {
    #[command(flatten)]
    message: Outgoing,
    /// Publish each line of the data as a message
    #[arg(long)]
    lines: bool,
    /// Subject for replies
    #[arg(long, value_name = "SUBJECT")]
    reply: Option<String>,
}

#[derive(Args)]
pub struct Sub {
    #[command(flatten)]
    listener: Listener,
    /// Print only payloads, each followed by a newline
    #[arg(long)]
    raw: bool,
    /// Acknowledge each message after printing it, for a work queue
    #[arg(long, requires = "queue")]
    ack: bool,
}

#[derive(Args)]
pub struct Reply {
    #[command(flatten)]
    listener: Listener,
    #[command(flatten)]
    body: Payload,
    /// Answer with the payload of the request
    #[arg(long, conflicts_with_all = ["payload", "file"])]
    echo: bool,
}

#[derive(Args)]
struct Listener {
    /// A subject, in which * matches one token and a final > the rest; quote it
    pattern: String,
    /// Share the messages with the other members of this queue group
    #[arg(short, long, value_name = "GROUP")]
    queue: Option<String>,
    #[command(flatten)]
    until: Until,
}

#[derive(Args)]
pub struct Until {
    /// Exit after this many messages
    #[arg(short = 'n', long, value_name = "N")]
    count: Option<NonZeroU64>,
    /// Exit after this long without a message; a timeout if --count was not reached
    #[arg(long, value_name = "TIME", value_parser = duration)]
    idle: Option<Duration>,
}

impl Until {
    /// Awaits `next`, unless the command should end after the `seen` messages so far.
    pub async fn next<T>(
        &self,
        seen: u64,
        client: &Client,
        next: impl Future<Output = T>,
    ) -> Result<Option<T>> {
        if self.count.is_some_and(|count| seen >= count.get()) {
            return Ok(None);
        }
        let Some(idle) = self.idle else { return Ok(Some(next.await)) };
        match (client.timeout(idle, next).await, self.count) {
            (Err(Error::TimedOut), _) if !client.is_connected() => {
                Err(Status::Connection.because("the connection was lost"))
            }
            (Err(Error::TimedOut), Some(count)) => {
                Err(Status::Timeout.because(format!("only {seen} of {count} messages arrived")))
            }
            (Err(Error::TimedOut), None) => Ok(None),
            (result, _) => Ok(Some(result?)),
        }
    }
}

impl Pub {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let (headers, subject, mut count) = (self.message.headers()?, &self.message.subject, 0_u64);
        let sending = async {
            for payload in self.message.body.split(self.lines, client, out)? {
                let payload = payload?;
                let publish = self.message.publish(&headers, &payload);
                client.send(self.reply.as_ref().map_or(publish, |reply| publish.reply(reply))).await?;
                count += 1;
                // The input may never end, so a failure cannot wait for the last flush.
                let statistics = client.statistics();
                if statistics.refused + statistics.uncertain > 0 {
                    break;
                }
            }
            Ok(())
        };
        // The lines before a bad one still go out.
        let sent: Result = sending.await;
        client.flush().await.map_err(|error| Failure::from(error).about(subject)).and(sent)?;
        let text = format!("Published {count} message{} to {subject}", if count == 1 { "" } else { "s" });
        out.line(&json!({ "subject": subject, "published": count }), text)
    }
}

impl Sub {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let print = async |message: &Message| {
            out.message(&message_json(message), &message.subject, message, self.raw)?;
            if self.ack {
                client.ack(message, Ack::Ack).await?;
            }
            Ok(true)
        };
        self.listener.listen(client, out, print).await
    }
}

impl Reply {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let fixed = if self.echo { None } else { Some(self.body.read(client, out)?) };
        let answer = async |request: &Message| {
            out.message(&message_json(request), &request.subject, request, false)?;
            let answered = client.respond(request, fixed.as_deref().unwrap_or(&request.payload)).await;
            let answered = answered.and(client.flush().await);
            // One bad request must not stop the service.
            Ok(answered.inspect_err(|error| out.note(format!("Not answered: {error}"))).is_ok())
        };
        self.listener.listen(client, out, answer).await
    }
}

impl Listener {
    /// `handle` returns whether the message counts.
    async fn listen(
        &self,
        client: &Client,
        out: Output,
        handle: impl AsyncFn(&Message) -> Result<bool>,
    ) -> Result {
        let messages = match &self.queue {
            Some(group) => client.queue_subscribe(&self.pattern, group).await?,
            None => client.subscribe(self.pattern.as_str()).await?,
        };
        client.flush().await?;
        out.note(format!("Listening on {}", self.pattern));
        let listening = async {
            let mut seen = 0;
            while let Some(message) = self.until.next(seen, client, messages.next()).await? {
                seen += u64::from(handle(&message.ok_or(Error::Closed)??).await?);
            }
            Ok(())
        };
        let result: Result = listening.await;
        result.and(client.flush().await.map_err(Failure::from))
    }
}

pub async fn request(message: &Outgoing, client: &Client, out: Output) -> Result {
    let (headers, payload) = (message.headers()?, message.body.read(client, out)?);
    let reply = client.send_request(message.publish(&headers, &payload), client.request_timeout()).await;
    print_reply(&reply.map_err(|error| unanswered(error, "no responders").about(&message.subject))?, out)
}

/// Fails after printing if the reply is a service error.
pub fn print_reply(reply: &Message, out: Output) -> Result {
    out.payload(&message_json(reply), &reply.payload, b"")?;
    reply.headers.get("Nats-Service-Error").map_or(Ok(()), |error| Err(Status::Failed.because(error)))
}
