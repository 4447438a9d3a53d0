//! Stores the output of a job. One write is in flight at a time, and the next gathers the chunks that the
//! handler produces meanwhile.

use super::crew::{Crew, change, until};
use super::hold::{Delivery, Outcome};
use super::job::Job;
use super::names;
use super::output::Cut;
use super::write_buffer::Writer;
use crate::client::lock;
use crate::error::{Error, Result};
use crate::message::Message;
use ringbolt_protocol::limits::PAYLOAD_BYTES_MAX_DEFAULT;
use ringbolt_protocol::tasks::Verb;
use std::sync::Arc;

const BATCH_BYTES_MAX: usize = 256 << 10;
/// The part of a message that is left for the headers of a write, and of the answer to a viewer.
const HEADERS_BYTES: usize = 512;

impl Job {
    /// Adds a chunk to the task's [output](super::Task::output), unless it is empty. This waits only while
    /// the server is behind. All chunks are stored before the job's outcome. If that is refused, the next
    /// call fails, or else the attempt.
    pub async fn write(&self, chunk: impl AsRef<[u8]>) -> Result<()> {
        while !self.try_write(chunk.as_ref())? {
            let has_room = |writer: &mut Writer| (writer.next.count == 0).then_some(());
            until(&self.0.crew.tasks.client, &self.0.delivery.writer, has_room).await?;
        }
        Ok(())
    }

    /// Like `write`, but returns false instead of waiting.
    pub fn try_write(&self, chunk: impl AsRef<[u8]>) -> Result<bool> {
        let chunk = chunk.as_ref();
        let (crew, delivery) = self.running("stored output")?;
        let client = &crew.tasks.client;
        let limit = client.session(|session| session.server_info().map(|server| server.payload_bytes_max));
        let limit = limit.unwrap_or(PAYLOAD_BYTES_MAX_DEFAULT).saturating_sub(HEADERS_BYTES);
        if chunk.len() > limit {
            let reason = format!("a chunk of output has at most {limit} bytes, not {}", chunk.len());
            return Err(Error::Invalid(reason));
        }
        let mut writer = lock(&delivery.writer);
        writer.check()?;
        if chunk.is_empty() || writer.cut.is_some() {
            return Ok(true);
        }
        if !writer.next.add(chunk, limit.min(BATCH_BYTES_MAX)) {
            return Ok(false);
        }
        writer.accepted += 1;
        let was_sending = std::mem::replace(&mut writer.is_sending, true);
        drop(writer);
        if !was_sending {
            client.spawn(delivery.clone().send_output(crew.clone()))?;
        }
        Ok(true)
    }

    /// Waits until the chunks so far are stored, or the output is [cut](Self::output_cut).
    pub async fn flush(&self) -> Result<()> {
        let writer = &self.0.delivery.writer;
        let wanted = lock(writer).accepted;
        let flushed =
            |writer: &mut Writer| (writer.stored >= wanted || !writer.is_sending).then(|| writer.check());
        until(&self.0.crew.tasks.client, writer, flushed).await?
    }

    /// Why the server stores no more output of this attempt. Further chunks are discarded.
    pub fn output_cut(&self) -> Option<Cut> {
        lock(&self.0.delivery.writer).cut
    }
}

impl Delivery {
    /// How many chunks of earlier attempts at this step remain valid.
    pub fn kept(&self) -> u64 {
        self.resumed.get().map_or(0, |resumed| resumed.kept)
    }

    /// Waits for the last write. Returns an error of writing that the handler has not seen.
    pub async fn finish_output(
        self: &Arc<Self>,
        crew: &Arc<Crew>,
        outcome: &Outcome,
    ) -> Result<Option<Error>> {
        let client = &crew.tasks.client;
        // Only the start of a run tells viewers to discard what a failed attempt wrote after the checkpoint.
        if self.kept() > 0 && !matches!(outcome, Outcome::Failure(_)) && lock(&self.writer).add_empty_start()
        {
            client.spawn(self.clone().send_output(crew.clone()))?;
        }
        while lock(&self.writer).is_sending {
            let sent = until(client, &self.writer, |writer| (!writer.is_sending).then_some(()));
            match Box::pin(client.timeout(self.wait, sent)).await {
                Err(Error::TimedOut) if !lock(&crew.roster).is_stopping => {}
                sent => sent??,
            }
        }
        let writer = lock(&self.writer);
        Ok(writer.error.clone().filter(|_| !writer.is_reported))
    }

    async fn send_output(self: Arc<Self>, crew: Arc<Crew>) {
        let take = |writer: &mut Writer| {
            let batch = std::mem::take(&mut writer.next);
            writer.is_sending = batch.count > 0 && writer.cut.is_none() && writer.error.is_none();
            writer.is_sending.then_some((writer.stored, batch))
        };
        while let Some((first, batch)) = change(&crew.tasks.client, &self.writer, take) {
            // The numbers belong to the first run, even if the job has returned to this worker since.
            let request = |_: &Message| {
                self.request(&crew, Verb::Write, &self.message)?
                    .payload(&batch.payload)
                    .with(names::CHUNK, &first.to_string())?
                    .with(names::LENGTHS, batch.lengths.trim_end_matches(','))?
                    .with_optional(
                        names::WORKER_KEPT,
                        Some(self.kept()).filter(|&kept| first == 0 && kept > 0),
                    )
            };
            let answer = self.ask(&crew, request).await;
            let mut writer = lock(&self.writer);
            match answer {
                Ok(answer) => {
                    writer.stored += batch.count;
                    writer.cut = Cut::of(&answer);
                }
                Err(error) => writer.error = Some(error),
            }
        }
    }
}
