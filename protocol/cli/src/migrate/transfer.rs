//! One transfer of a restore: sends a snapshot to the target, one chunk at a time.

use super::progress::Progress;
use super::server::Server;
use crate::failure::{Result, Status};
use crate::output::Output;
use async_nats::Subscriber;
use futures_util::StreamExt;
use serde_json::{Value, json};
use std::time::Duration;

const CHUNK_BYTES: usize = 512 << 10;
/// A chunk that is in flight when the leader fails gets no answer. ringbolt waits 15 s for the next.
const CHUNK_TIME: Duration = Duration::from_secs(20);

/// `stream` has the source's `config` and `state`.
pub fn restore_request(stream: &Value, replicas: Option<u8>) -> Value {
    let mut request = json!({ "config": stream["config"], "state": stream["state"] });
    if let (Some(replicas), Some(config)) = (replicas, request["config"].as_object_mut()) {
        config.insert("num_replicas".to_owned(), replicas.into());
        config.remove("placement");
    }
    request
}

pub struct Transfer<'a> {
    target: &'a Server,
    subject: String,
    progress: Progress,
}

impl<'a> Transfer<'a> {
    pub async fn begin(target: &'a Server, name: &str, request: Value, out: Output) -> Result<Self> {
        let unit = format!("compressed bytes of a stream of {} bytes", request["state"]["bytes"]);
        let reply = target.api(&format!("STREAM.RESTORE.{name}"), request).await?;
        let subject = reply["deliver_subject"].as_str().ok_or_else(|| target.failure(&reply))?.to_owned();
        Ok(Transfer { target, subject, progress: Progress::new(out, format!("{name}: copied"), unit) })
    }

    async fn write(&self, bytes: &[u8]) -> Result {
        for chunk in bytes.chunks(self.target.client.server_info().max_payload.clamp(1, CHUNK_BYTES)) {
            let reply = tokio::time::timeout(CHUNK_TIME, self.target.request(&self.subject, chunk.to_vec()));
            let reply =
                reply.await.map_err(|_| Status::Timeout.because("target: the transfer stalled"))??;
            if !reply.is_empty() {
                self.target.parse(&reply, None)?;
            }
            self.progress.add(chunk.len() as u64);
        }
        Ok(())
    }

    /// Sends the last bytes, and waits until the target has stored everything.
    pub async fn end(self, rest: &[u8]) -> Result {
        self.write(rest).await?;
        self.target.parse(&self.target.request(&self.subject, Vec::new()).await?, None).map(drop)
    }

    /// Passes on a snapshot of the source, and returns the state of its stream. `request` makes the restore
    /// request from the snapshot's `config` and `state`.
    pub async fn of_snapshot(
        [source, target]: &'a [Server; 2],
        name: &str,
        request: impl FnOnce(&Value) -> Value,
        out: Output,
    ) -> Result<Value> {
        let inbox = source.client.new_inbox();
        let chunks = source.client.subscribe(inbox.clone()).await.map_err(|error| source.failure(error))?;
        let mut info =
            source.api(&format!("STREAM.SNAPSHOT.{name}"), json!({ "deliver_subject": inbox })).await?;
        let relay = Transfer::begin(target, name, request(&info), out).await?.relay(source, chunks);
        source.unless_denied(&[&inbox, &format!("$JS.SNAPSHOT.ACK.{name}.")], relay).await??;
        Ok(info["state"].take())
    }

    async fn relay(self, source: &Server, mut chunks: Subscriber) -> Result {
        loop {
            let next = tokio::time::timeout(source.client.timeout().unwrap_or_default(), chunks.next()).await;
            let chunk =
                next.ok().flatten().ok_or_else(|| Status::Timeout.because("source: the snapshot stalled"))?;
            if let Some(status) = chunk.status.filter(|status| !status.is_success()) {
                let why = chunk.description.unwrap_or_default();
                return Err(source.failure(format!("the snapshot failed: {status} {why}")));
            }
            if chunk.payload.is_empty() {
                return self.end(&[]).await;
            }
            if let Some(reply) = chunk.reply {
                let sent = source.client.publish(reply, Vec::new().into()).await;
                sent.map_err(|error| source.failure(error))?;
            }
            self.write(&chunk.payload).await?;
        }
    }
}
