//! Writes an object: its chunks through a pipeline, and then its record.

use super::prune::IDLE_MIN;
use super::store::Store;
use super::types::{Info, Meta, Options, format_digest};
use crate::error::{Error, Result};
use crate::streams::Pipeline;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::time::SystemTime;

const CHUNK_BYTES: usize = 128 << 10;
/// Limits the chunks that are sent but not yet stored.
const WINDOW_BYTES: usize = 4 << 20;

/// An object that is being written. Readers see the previous object until [`finish`](Self::finish).
/// Dropping an unfinished upload removes its chunks.
pub struct Upload {
    store: Store,
    info: Info,
    subject: String,
    pipeline: Pipeline,
    /// The start of the next chunk.
    buffer: Vec<u8>,
    hash: Sha256,
    /// Unlike the monotonic clock, this one runs while the machine is suspended.
    started: SystemTime,
    /// Why the data is incomplete.
    failure: Option<Error>,
    /// The stream may hold chunks that no record refers to.
    needs_cleanup: bool,
}

impl Store {
    /// Stores an object, replacing one of the same name.
    pub async fn put(&self, meta: impl Into<Meta>, data: impl AsRef<[u8]>) -> Result<Info> {
        let mut upload = self.upload(meta).await?;
        match upload.write(data.as_ref()).await {
            Ok(()) => upload.finish().await,
            Err(error) => upload.clean_up_after(Err(error)).await,
        }
    }

    /// Like `put`, for data that arrives in parts.
    pub async fn upload(&self, meta: impl Into<Meta>) -> Result<Upload> {
        let Meta { name, description, headers, metadata, chunk_bytes } = meta.into();
        // This checks the name and waits for the stream's leader, which the pipeline would not.
        Box::pin(self.streams.last_message(&self.stream, &self.record_subject(&name)?)).await?;
        Box::pin(self.check_unambiguous()).await?;
        let limit = self.streams.client.server_info().map_or(CHUNK_BYTES, |server| server.payload_bytes_max);
        if chunk_bytes > limit {
            return Err(Error::Invalid(format!(
                "chunk_bytes must be at most the server's payload limit of {limit}, not {chunk_bytes}"
            )));
        }
        let max_chunk_size = if chunk_bytes == 0 { limit.clamp(1, CHUNK_BYTES) } else { chunk_bytes };
        let options = Options { max_chunk_size, link: None };
        let info = Info { description, headers, metadata, options, ..self.new_info(&name) };
        Ok(Upload {
            store: self.clone(),
            subject: self.chunk_subject(&info.nuid)?,
            info,
            pipeline: self.streams.pipeline((WINDOW_BYTES / max_chunk_size).clamp(1, Pipeline::WINDOW))?,
            buffer: Vec::new(),
            hash: Sha256::new(),
            started: SystemTime::now(),
            failure: None,
            needs_cleanup: false,
        })
    }
}

impl Upload {
    /// Appends data. After a write that failed or was cancelled, the upload cannot continue.
    pub async fn write(&mut self, data: &[u8]) -> Result<()> {
        self.check_complete()?;
        self.failure = Some(Error::Invalid("a write was cancelled; start the upload again".into()));
        self.failure = Box::pin(self.append(data)).await.err();
        self.check_complete()
    }

    /// Waits until the chunks are stored, and makes the object visible.
    pub async fn finish(mut self) -> Result<Info> {
        let result = Box::pin(self.commit()).await;
        self.clean_up_after(result).await
    }

    /// Removes the chunks of a refused upload before the caller sees the error, and perhaps exits.
    async fn clean_up_after<T>(self, result: Result<T>) -> Result<T> {
        if self.needs_cleanup && matches!(result, Err(Error::Api { .. })) {
            Box::pin(self.abort()).await.ok();
        }
        result
    }

    async fn commit(&mut self) -> Result<Info> {
        self.check_complete()?;
        if !self.buffer.is_empty() {
            self.send_chunk().await?;
        }
        self.pipeline.flush().await?;
        if !self.started.elapsed().is_ok_and(|time| time < IDLE_MIN) {
            Box::pin(self.store.check_chunks(&self.subject, self.info.chunks)).await?;
        }
        let info = Info { digest: format_digest(&self.hash), ..self.info.clone() };
        // The chunks must stay if the record may have been stored.
        self.needs_cleanup = false;
        let result = Box::pin(self.store.commit(info)).await;
        self.needs_cleanup = matches!(
            result,
            Err(Error::Invalid(_) | Error::Refused { .. } | Error::Api { .. } | Error::NoResponders)
        );
        result
    }

    /// Like dropping the upload, but waits until its chunks are removed.
    pub async fn abort(mut self) -> Result<()> {
        // The outcomes no longer matter, but a chunk must not arrive after the purge.
        self.pipeline.flush().await.ok();
        self.store.purge_chunks(&self.info.nuid).await?;
        self.needs_cleanup = false;
        Ok(())
    }

    async fn append(&mut self, mut data: &[u8]) -> Result<()> {
        let chunk_bytes = self.info.options.max_chunk_size;
        while !data.is_empty() {
            let (part, rest) = data.split_at(data.len().min(chunk_bytes - self.buffer.len()));
            self.buffer.extend_from_slice(part);
            data = rest;
            if self.buffer.len() == chunk_bytes {
                self.send_chunk().await?;
            }
        }
        Ok(())
    }

    async fn send_chunk(&mut self) -> Result<()> {
        self.needs_cleanup = true;
        self.pipeline.publish(&self.subject, &self.buffer).await?;
        self.hash.update(&self.buffer);
        self.info.size += self.buffer.len() as u64;
        self.info.chunks += 1;
        self.buffer.clear();
        Ok(())
    }

    fn check_complete(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !self.needs_cleanup {
            return;
        }
        // This request goes out even if the program now closes the client.
        let streams = &self.store.streams;
        let purge = streams.api_subject(&format!("STREAM.PURGE.{}", self.store.stream));
        streams.client.request_and_forget(&purge, json!({ "filter": self.subject }).to_string().as_bytes());
        // The second one follows the chunks in flight, and waits for a reconnect or an election.
        let empty = streams.pipeline(1).expect("the window is valid");
        let mut pipeline = std::mem::replace(&mut self.pipeline, empty);
        let (store, nuid) = (self.store.clone(), self.info.nuid.clone());
        let cleanup = async move {
            pipeline.flush().await.ok();
            store.purge_chunks(&nuid).await.ok();
        };
        streams.client.spawn(cleanup).ok();
    }
}
