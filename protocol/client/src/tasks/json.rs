//! Inputs, results, states and signals as serde types. They travel as plain JSON, so languages can mix.

use super::finite::Finite;
use super::{Failure, Job, Signal, Status, Task, TaskOptions, Tasks, Wake, Worker};
use crate::client::lock;
use crate::error::{Error, Result};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

fn encode(kind: &str, value: impl Serialize) -> Result<Bytes> {
    let invalid = |error| Error::Invalid(format!("cannot encode the {kind} as JSON: {error}"));
    serde_json::to_vec(&Finite(value)).map(Bytes::from).map_err(invalid)
}

/// Empty data counts as `null`.
fn decode<T: DeserializeOwned>(kind: &str, data: &[u8]) -> Result<T> {
    let invalid = |error| Error::Invalid(format!("the {kind} is not the expected JSON: {error}"));
    serde_json::from_slice(if data.is_empty() { b"null" } else { data }).map_err(invalid)
}

impl Tasks {
    pub async fn submit_json(
        &self,
        capability: &str,
        input: impl Serialize,
        options: &TaskOptions,
    ) -> Result<Task> {
        self.submit_with(capability, encode("input", input)?, options).await
    }

    pub async fn call_json<T: DeserializeOwned>(
        &self,
        capability: &str,
        input: impl Serialize,
        options: &TaskOptions,
    ) -> Result<T> {
        decode("result", &self.call(capability, encode("input", input)?, options).await?)
    }
}

impl Task {
    pub async fn result_json<T: DeserializeOwned>(&self) -> Result<T> {
        decode("result", &self.result().await?)
    }

    pub async fn signal_json(&self, name: &str, data: impl Serialize) -> Result<Status> {
        self.signal(name, encode("signal", data)?).await
    }
}

impl Status {
    /// Like [`outcome`](Self::outcome), but an unfinished task is an error too.
    pub fn result_json<T: DeserializeOwned>(&self) -> Result<T> {
        let unfinished = || Error::Invalid(format!("task {:?} has not ended", self.id));
        decode("result", &self.outcome().ok_or_else(unfinished)??)
    }
}

impl Signal {
    /// If the handler passes an error on, the task is rejected, because each attempt gets the same signal.
    pub fn data_json<T: DeserializeOwned>(&self) -> Result<T> {
        decode("signal", &self.data)
            .inspect_err(|error| *lock(&self.decode_error.0) = Some(error.to_string()))
    }
}

impl Job {
    pub fn data_json<T: DeserializeOwned>(&self) -> Result<T> {
        decode("input", self.data())
    }

    pub fn state_json<T: DeserializeOwned>(&self) -> Result<Option<T>> {
        self.state().map(|state| decode("state", state)).transpose()
    }

    pub async fn checkpoint_json(&self, state: impl Serialize) -> Result<()> {
        self.checkpoint(encode("state", state)?).await
    }

    pub fn suspend_json<T>(&self, state: impl Serialize, wake: &Wake) -> Result<T, Failure> {
        self.suspend(encode("state", state).map_err(Failure::reject)?, wake)
    }

    pub async fn spawn_json(
        &self,
        capability: &str,
        input: impl Serialize,
        options: &TaskOptions,
    ) -> Result<Task> {
        // The child's id depends on the text, and a hash map has another order in each attempt.
        let data = encode("input", input)?;
        let mut sorted: serde_json::Value = decode("input", &data)?;
        sorted.sort_all_objects();
        let name = self.child_name(capability, &encode("input", sorted)?, options)?;
        self.spawn_named(&name, capability, data, options).await
    }

    pub async fn complete_json(&self, result: impl Serialize) -> Result<()> {
        self.complete(encode("result", result)?).await
    }
}

impl Worker {
    /// Like [`run`](Self::run), with the decoded input. A task whose input does not fit fails at once.
    pub async fn run_json<I, O, F>(&self, handler: impl Fn(Job, I) -> F) -> Result<()>
    where
        I: DeserializeOwned,
        O: Serialize,
        F: Future<Output = Result<O, Failure>>,
    {
        let handler = &handler;
        let decoding = |job: Job| async move {
            let input = job.data_json().map_err(Failure::reject)?;
            encode("result", handler(job, input).await?).map_err(Failure::reject)
        };
        self.run(decoding).await
    }
}
