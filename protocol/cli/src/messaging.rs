//! `pub`, `sub` and `request`.

use crate::failure::{Failure, Result, Status, unanswered};
use crate::handover::{Handover, Holding};
use crate::input::{Outgoing, duration, with_count};
use crate::output::{Lines, Output, message_json};
use clap::Args;
use ringbolt_client::{Ack, Client, Error, Message, Publish};
use serde_json::json;
use std::num::NonZeroU64;
use std::time::Duration;

#[derive(Args)]
pub struct Pub {
    #[command(flatten)]
    message: Outgoing,
    /// Publish each line of the data as a message
    #[arg(long, group = "several")]
    lines: bool,
    /// Publish this many messages; {{Count}} in the subject, a header or the text becomes 1, 2, ...
    #[arg(short = 'n', long, value_name = "N", group = "several")]
    count: Option<NonZeroU64>,
    /// Wait this long between messages
    #[arg(long, value_name = "TIME", value_parser = duration, requires = "several")]
    sleep: Option<Duration>,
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
pub struct Listener {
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
    pub count: Option<NonZeroU64>,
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
        match (Box::pin(client.timeout(idle, next)).await, self.count) {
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
        let (subject, mut count) = (&self.message.subject, 0);
        // The lines before a bad one still go out.
        let sent = self.send_all(&mut count, client, out).await;
        client.flush().await.map_err(|error| Failure::from(error).about(subject)).and(sent)?;
        let text = format!("Published {count} message{} to {subject}", if count == 1 { "" } else { "s" });
        out.line(&json!({ "subject": subject, "published": count }), text)
    }

    async fn send_all(&self, count: &mut u64, client: &Client, out: Output) -> Result {
        let headers = self.message.headers()?;
        // Returns whether to continue. The input may never end, so a failure cannot wait for the last flush.
        let mut send = async |publish: Publish<'_>| -> Result<bool> {
            if let Some(time) = self.sleep.filter(|_| *count > 0) {
                client.sleep(time).await;
            }
            client.send(self.reply.as_ref().map_or(publish, |reply| publish.reply(reply))).await?;
            *count += 1;
            let statistics = client.statistics();
            Ok(statistics.refused + statistics.uncertain == 0)
        };
        if let Some(total) = self.count {
            let template = self.message.body.read(client, out)?;
            let text = str::from_utf8(&template).ok().filter(|text| text.contains("{{"));
            for number in 1..=total.get() {
                let (message, text) =
                    (self.message.numbered(number), text.map(|text| with_count(text, number)));
                let payload = text.as_ref().map_or(&template[..], String::as_bytes);
                if !send(message.publish(&message.headers()?, payload)).await? {
                    break;
                }
            }
        } else {
            for payload in self.message.body.split(self.lines, client, out)? {
                if !send(self.message.publish(&headers, &payload?)).await? {
                    break;
                }
            }
        }
        Ok(())
    }
}

impl Sub {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let mut handover = self.ack.then(|| Handover::new(out)).transpose()?;
        let print = async |message: &Message, holding: &mut Holding<'_>, lines: &mut Lines| {
            lines.message(|| message_json(message), &message.subject, message, self.raw)?;
            if let Some(handover) = &mut handover {
                lines.flush()?;
                handover.await_reader(|| holding.extend(message))?;
                client.ack(message, Ack::Ack).await?;
            }
            Ok(true)
        };
        self.listener.listen(client, out, print).await
    }
}

impl Listener {
    /// `handle` returns whether the message counts.
    pub async fn listen(
        &self,
        client: &Client,
        out: Output,
        mut handle: impl AsyncFnMut(&Message, &mut Holding<'_>, &mut Lines) -> Result<bool>,
    ) -> Result {
        let messages = match &self.queue {
            Some(group) => client.queue_subscribe(&self.pattern, group).await?,
            None => client.subscribe(self.pattern.as_str()).await?,
        };
        client.flush().await?;
        out.note(format!("Listening on {}", self.pattern));
        let listening = async {
            let (mut holding, mut seen) = (Holding::new(client, Some(&messages)), 0);
            let mut lines = Lines::new(out);
            while let Some(message) =
                lines.next(async || self.until.next(seen, client, holding.next()).await).await?
            {
                seen += u64::from(handle(&message?, &mut holding, &mut lines).await?);
            }
            lines.flush()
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
    let code = reply.headers.get("Nats-Service-Error-Code").map(|code| format!("error code {code}"));
    let error = reply.headers.get("Nats-Service-Error").map(str::to_owned).or(code);
    error.map_or(Ok(()), |error| Err(Status::Failed.because(error)))
}
