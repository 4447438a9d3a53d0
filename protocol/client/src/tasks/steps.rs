//! Checkpoints and suspensions. A step is the part of a task between two suspensions, and each step calls
//! the handler again from its start.

use super::failure::Failure;
use super::hold::Outcome;
use super::job::Job;
use super::names;
use super::wake::{Signal, Wake, Woken};
use crate::client::lock;
use crate::error::{Error, Result};
use crate::message::Message;
use bytes::Bytes;
use ringbolt_protocol::tasks::Verb;

impl Job {
    /// Counts from 1, and rises with each suspension.
    pub fn step(&self) -> u64 {
        names::ordinal(&self.0.delivery.message, names::STEP)
    }

    /// The state of the last checkpoint or suspension before this attempt, unless that is empty.
    pub fn state(&self) -> Option<&Bytes> {
        Some(&self.0.delivery.resumed.get()?.state).filter(|state| !state.is_empty())
    }

    /// `None` in the first step.
    pub fn woken(&self) -> Option<Woken> {
        self.0.delivery.resumed.get()?.woken
    }

    /// The signal that has started this step. All attempts at the step get the same one.
    pub fn received(&self) -> Option<&Signal> {
        self.0.delivery.resumed.get()?.signal.as_ref()
    }

    /// Stores the output so far, and then the [state](Self::state) that later attempts start with.
    ///
    /// A state that is too large fails with [`Error::Invalid`]. If the handler passes that error on, the task
    /// fails without another attempt.
    pub async fn checkpoint(&self, state: impl AsRef<[u8]>) -> Result<()> {
        let (crew, delivery) = self.running("a checkpoint")?;
        lock(&self.0.spawned).on_checkpoint();
        let written = lock(&delivery.writer).accepted;
        let _turn = self.0.turns.take(&crew.tasks.client).await?;
        self.flush().await?;
        let state = state.as_ref();
        // The state does not cover the chunks that were written while this call has waited.
        let kept = delivery.kept() + lock(&delivery.writer).stored.min(written);
        let request = |latest: &Message| {
            delivery
                .request(crew, Verb::Checkpoint, latest)?
                .payload(state)
                .with(names::WORKER_KEPT, &kept.to_string())
        };
        match delivery.ask(crew, request).await {
            Err(Error::Invalid(reason)) => {
                let reason = format!("cannot store the checkpoint: {reason}");
                *lock(&self.0.incurable) = Some(reason.clone());
                Err(Error::Invalid(reason))
            }
            answer => answer.map(drop),
        }
    }

    /// Ends this step, for a handler of [`Worker::run`](super::Worker::run): `return job.suspend(..)`. The
    /// task waits without a slot, and any worker then gets it with this state. Invalid options fail the task.
    pub fn suspend<T>(&self, state: impl Into<Bytes>, wake: &Wake) -> Result<T, Failure> {
        self.end(Outcome::Suspension(state.into(), wake.headers().map_err(Failure::reject)?));
        // Only the first outcome counts.
        Err(Failure::retry("the task is suspended"))
    }

    /// Like `suspend`, but waits for the server's confirmation as [`complete`](Self::complete) does. After
    /// invalid options, the job still needs an outcome.
    pub async fn end_step(&self, state: impl Into<Bytes>, wake: &Wake) -> Result<()> {
        self.finish(Outcome::Suspension(state.into(), wake.headers()?)).await
    }
}
