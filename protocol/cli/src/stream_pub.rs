//! `ringbolt stream pub`. Lines that are available together share a round trip and a disk sync.

use crate::failure::{Failure, Result, Status, unanswered};
use crate::input::Outgoing;
use crate::output::{Lines, Output};
use clap::Args;
use ringbolt_client::streams::{PublishAck, Streams};
use ringbolt_client::{Client, Error, Publish};
use serde_json::json;
use std::num::NonZeroU16;
use std::ops::Range;

type Outcome = ringbolt_client::Result<PublishAck>;

#[derive(Args)]
pub struct Pub {
    #[command(flatten)]
    message: Outgoing,
    /// Publish each line of the data as a message
    #[arg(long)]
    lines: bool,
    /// Send up to this many lines before waiting; with 1, no line is stored after one that failed
    #[arg(long, value_name = "N", default_value = "1024", requires = "lines")]
    window: NonZeroU16,
}

impl Pub {
    pub async fn run(self, client: &Client, streams: &Streams, out: Output) -> Result {
        let mut stored = Vec::new();
        let outcome = self.send_all(client, streams, &mut stored, out).await;
        if self.lines && outcome.as_ref().is_err_and(|failure| failure.status != Status::OutputClosed) {
            let list = Vec::from_iter(stored.iter().map(numbers)).join(", ");
            out.note(format!("Lines confirmed as stored: {}", if list.is_empty() { "none" } else { &list }));
        }
        outcome
    }

    /// Notes the numbers of the lines that are stored, in runs.
    async fn send_all(
        &self,
        client: &Client,
        streams: &Streams,
        stored: &mut Vec<Range<usize>>,
        out: Output,
    ) -> Result {
        let headers = self.message.headers()?;
        let mut input = self.message.body.split(self.lines, client, out)?;
        let mut line = 1;
        while let Some(first) = input.next() {
            let (mut payloads, mut read) = (vec![first?], Ok(()));
            while read.is_ok() && payloads.len() < self.window.get().into() && input.has_line() {
                read = input.next().transpose().map(|payload| payloads.extend(payload));
            }
            let batch: Vec<_> =
                payloads.iter().map(|payload| self.message.publish(&headers, payload)).collect();
            // The lines before a bad one still go out.
            let outcomes = store(&batch, streams).await?;
            for (number, _) in (line..).zip(&outcomes).filter(|(_, outcome)| outcome.is_ok()) {
                let start = stored.pop_if(|run| run.end == number).map_or(number, |run| run.start);
                stored.push(start..number + 1);
            }
            self.report(line, &outcomes, out).and(read)?;
            line += batch.len();
        }
        Ok(())
    }

    /// Prints the acknowledgements. After a failure, it accounts for each line from `first_line` on.
    fn report(&self, first_line: usize, outcomes: &[Outcome], out: Output) -> Result {
        let mut lines = Lines::new(out);
        for ack in outcomes.iter().flatten() {
            let verb = if ack.duplicate { "Already stored" } else { "Stored" };
            let value =
                || json!({ "stream": ack.stream, "sequence": ack.sequence, "duplicate": ack.duplicate });
            lines.line(value, format_args!("{verb} in {} as {}", ack.stream, ack.sequence), b"")?;
        }
        lines.flush()?;
        // Uncertainty outranks a refusal, which would tell the caller that sending again is safe.
        let errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let Some(worst) = errors.min_by_key(|error| !matches!(error, Error::Uncertain(_) | Error::TimedOut))
        else {
            return Ok(());
        };
        if self.lines {
            let mut line = first_line;
            for run in outcomes.chunk_by(|one, next| one.as_ref().err() == next.as_ref().err()) {
                if let Err(error) = &run[0] {
                    let noun = if run.len() == 1 { "Line" } else { "Lines" };
                    out.note(format!(
                        "{noun} {}: {}",
                        numbers(&(line..line + run.len())),
                        self.failure(error)
                    ));
                }
                line += run.len();
            }
            out.note(format!("Stopped after line {}", line - 1));
        }
        Err(self.failure(worst))
    }

    fn failure(&self, error: &Error) -> Failure {
        unanswered(error.clone(), format!("no stream stores {}", self.message.subject))
    }
}

fn numbers(lines: &Range<usize>) -> String {
    if lines.len() == 1 { lines.start.to_string() } else { format!("{} to {}", lines.start, lines.end - 1) }
}

/// The outcomes, in order. After a failure, the messages without an outcome are not stored.
async fn store(batch: &[Publish<'_>], streams: &Streams) -> Result<Vec<Outcome>> {
    let mut outcomes = Vec::new();
    loop {
        if let rest @ [_, _, ..] = &batch[outcomes.len()..] {
            outcomes.extend(pipelined(rest, streams).await?);
        }
        // What an election or a restart has turned away can be sent again, unless a later message is stored.
        while outcomes.pop_if(|outcome| outcome.as_ref().is_err_and(is_turned_away)).is_some() {}
        if outcomes.len() < batch.len() && outcomes.iter().all(Outcome::is_ok) {
            // Unlike a pipeline, this waits for the stream to return.
            outcomes.push(streams.send(batch[outcomes.len()]).await);
        }
        if outcomes.len() == batch.len() || outcomes.iter().any(Outcome::is_err) {
            return Ok(outcomes);
        }
    }
}

async fn pipelined(batch: &[Publish<'_>], streams: &Streams) -> Result<Vec<Outcome>> {
    let (mut pipeline, mut unsent) = (streams.pipeline(batch.len())?, None);
    for &publish in batch {
        if let Err(error) = pipeline.send(publish).await {
            unsent = Some(Err(error));
            break;
        }
    }
    let mut outcomes = Vec::new();
    while let Some(outcome) = pipeline.next_ack().await {
        outcomes.push(outcome);
    }
    outcomes.extend(unsent);
    Ok(outcomes)
}

fn is_turned_away(error: &Error) -> bool {
    error.is_transient() && matches!(error, Error::NoResponders | Error::Refused { .. } | Error::Api { .. })
}
