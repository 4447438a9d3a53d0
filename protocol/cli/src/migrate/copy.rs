//! Passes a snapshot of the source's stream to a restore on the target, one chunk at a time.

use super::progress::Progress;
use super::server::Server;
use crate::failure::{Result, Status};
use crate::output::Output;
use futures_util::StreamExt;
use serde_json::{Value, json};

const CHUNK_BYTES: usize = 512 << 10;

pub struct Restore<'a> {
    target: &'a Server,
    subject: String,
    progress: Progress,
}

impl<'a> Restore<'a> {
    /// `info` has the stream's `config`, `state` and `positions`.
    pub async fn begin(
        target: &'a Server,
        name: &str,
        info: &Value,
        replicas: Option<u8>,
        out: Output,
    ) -> Result<Self> {
        let mut request = json!({ "config": info["config"], "state": info["state"] });
        request["state"]["positions"] = info["positions"].clone();
        if let (Some(replicas), Some(config)) = (replicas, request["config"].as_object_mut()) {
            config.insert("num_replicas".to_owned(), replicas.into());
            config.remove("placement");
        }
        let reply = target.api(&format!("STREAM.RESTORE.{name}"), request).await?;
        let subject = reply["deliver_subject"].as_str().ok_or_else(|| target.failure(&reply))?.to_owned();
        let unit = format!("compressed bytes of a stream of {} bytes", info["state"]["bytes"]);
        Ok(Restore { target, subject, progress: Progress::new(out, format!("{name}: copied"), unit) })
    }

    pub async fn write(&self, bytes: &[u8]) -> Result {
        for chunk in bytes.chunks(self.target.client.server_info().max_payload.clamp(1, CHUNK_BYTES)) {
            let reply = self.target.request(&self.subject, chunk.to_vec()).await?;
            if !reply.is_empty() {
                self.target.parse(&reply, None)?;
            }
            self.progress.add(chunk.len() as u64);
        }
        Ok(())
    }

    pub async fn finish(self) -> Result {
        self.target.parse(&self.target.request(&self.subject, Vec::new()).await?, None).map(drop)
    }
}

pub async fn copy(
    [source, target]: &[Server; 2],
    name: &str,
    positions: Value,
    replicas: Option<u8>,
    out: Output,
) -> Result {
    let inbox = source.client.new_inbox();
    let mut chunks = source.client.subscribe(inbox.clone()).await.map_err(|error| source.failure(error))?;
    let mut info =
        source.api(&format!("STREAM.SNAPSHOT.{name}"), json!({ "deliver_subject": inbox })).await?;
    info["positions"] = positions;
    let restore = Restore::begin(target, name, &info, replicas, out).await?;
    loop {
        let next = tokio::time::timeout(source.client.timeout().unwrap_or_default(), chunks.next()).await;
        let chunk =
            next.ok().flatten().ok_or_else(|| Status::Timeout.because("source: the snapshot stalled"))?;
        if let Some(status) = chunk.status.filter(|status| !status.is_success()) {
            return Err(source.failure(format!(
                "the snapshot failed: {status} {}",
                chunk.description.unwrap_or_default()
            )));
        }
        if chunk.payload.is_empty() {
            return restore.finish().await;
        }
        if let Some(reply) = chunk.reply {
            source.client.publish(reply, Vec::new().into()).await.map_err(|error| source.failure(error))?;
        }
        restore.write(&chunk.payload).await?;
    }
}
