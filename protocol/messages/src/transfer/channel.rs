//! What both ends of a transfer share: a pair of inboxes, the size checks and aborting.

use super::error::TransferError;
use super::frame::{CHUNK_LINE_BYTES_MAX, Frame};
use super::options::Options;
use crate::codec::Codec;
use crate::error::{Error, invalid};
use ringbolt_client::{Client, Error as ClientError, Publish, Subscriber};
use std::time::Duration;

/// Keeps an abort within a small maximum payload.
const REASON_CHARACTERS_MAX: usize = 200;

pub struct Channel {
    pub client: Client,
    pub options: Options,
    pub inbox: String,
    /// Where frames go, until the transfer is over.
    pub peer: Option<String>,
    /// Signed in place of the subject. It is made of fresh inboxes, so frames cannot be replayed.
    pub context: String,
    /// The key of the other end's first frame, which must also sign all later ones.
    pub signer: Option<String>,
    pub size: Option<u64>,
    bytes: u64,
    frames: Subscriber,
    failure: Option<TransferError>,
}

impl Channel {
    pub async fn new(client: &Client, options: &Options) -> Result<Self, TransferError> {
        client.timeout(options.timeout, client.connected()).await??;
        let payload = client.server_info().map_or(usize::MAX, |server| server.payload_bytes_max);
        let frame = payload.saturating_sub(Codec::OVERHEAD_BYTES_MAX).min(options.codec.bytes_max as usize);
        let inbox = client.new_inbox();
        let mut channel = Self {
            client: client.clone(),
            options: Options { codec: options.codec.clone().for_transfers(), ..*options },
            frames: client.subscribe(inbox.as_str()).await?,
            inbox,
            peer: None,
            context: String::new(),
            signer: None,
            size: None,
            bytes: 0,
            failure: None,
        };
        channel.limit(frame.saturating_sub(CHUNK_LINE_BYTES_MAX), options.window)?;
        Ok(channel)
    }

    pub fn limit(&mut self, chunk_bytes: usize, window: usize) -> Result<(), Error> {
        self.options.chunk_bytes = self.options.chunk_bytes.min(chunk_bytes);
        self.options.window = self.options.window.min(window);
        if self.options.chunk_bytes == 0 || self.options.window == 0 {
            return Err(invalid("the chunk size and the window must be at least 1"));
        }
        Ok(())
    }

    pub fn announce(&mut self, size: Option<u64>) -> Result<(), Error> {
        self.size = size;
        Error::check_size(size.unwrap_or(0), self.options.bytes_max)
    }

    /// Checks the next chunk against the announced size and the limits.
    pub fn count(&mut self, chunk: &[u8]) -> Result<(), Error> {
        Error::check_size(chunk.len() as u64, self.options.chunk_bytes as u64)?;
        self.bytes += chunk.len() as u64;
        match self.size {
            Some(size) if self.bytes > size || chunk.is_empty() && self.bytes < size => {
                Err(invalid(format!("the transfer has {} bytes, but announced {size}", self.bytes)))
            }
            _ => Error::check_size(self.bytes, self.options.bytes_max),
        }
    }

    pub fn seal(&self, frame: &Frame, data: &[u8]) -> Result<Vec<u8>, Error> {
        self.options.codec.seal(&self.context, &frame.encode(data)?)
    }

    pub fn open(&mut self, payload: &[u8]) -> Result<(Frame, Vec<u8>), TransferError> {
        let opened = self.options.codec.open(&self.context, payload)?;
        if let Some(signer) = opened.signer
            && *self.signer.get_or_insert_with(|| signer.clone()) != signer
        {
            return Err(Error::UntrustedSigner(signer).into());
        }
        match Frame::decode(&opened.data)? {
            (Frame::Abort { reason }, _) => Err(TransferError::Aborted(reason)),
            (frame, data) => Ok((frame, data.to_vec())),
        }
    }

    pub async fn send(&self, frame: Frame) -> Result<(), TransferError> {
        self.publish(&self.seal(&frame, &[])?).await
    }

    pub async fn publish(&self, payload: &[u8]) -> Result<(), TransferError> {
        let peer = self.peer.as_deref().ok_or_else(|| invalid("an offer needs a reply subject"))?;
        match self.client.timeout(self.options.timeout, self.client.publish(peer, payload)).await? {
            // The buffer fills during a reconnect. The frame then counts as lost, which a probe repairs.
            Ok(_) | Err(ClientError::BufferFull) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns `None` if no frame arrived in time, or if the subscription dropped some.
    pub async fn receive(&mut self, wait: Duration) -> Result<Option<(Frame, Vec<u8>)>, TransferError> {
        match self.client.timeout(wait, self.frames.next()).await {
            Ok(Some(Ok(message))) => self.open(&message.payload).map(Some),
            Err(ClientError::TimedOut) | Ok(Some(Err(ClientError::SlowConsumer { .. }))) => Ok(None),
            Err(error) | Ok(Some(Err(error))) => Err(error.into()),
            Ok(None) => Err(ClientError::Closed.into()),
        }
    }

    /// Starts a call. If its future is dropped before `end`, the transfer fails instead of skipping data.
    pub fn begin(&mut self) -> Result<(), TransferError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        self.failure = Some(invalid("an earlier call on this transfer was cancelled").into());
        Ok(())
    }

    /// Ends a call, and tells the other end if it failed.
    pub fn end<T>(&mut self, result: Result<T, TransferError>) -> Result<T, TransferError> {
        self.failure = result.as_ref().err().cloned();
        result.inspect_err(|error| self.abort(&error.to_string()))
    }

    pub fn abort(&mut self, reason: &str) {
        let reason = reason.chars().take(REASON_CHARACTERS_MAX).collect();
        if let Some(peer) = self.peer.take()
            && let Ok(payload) = self.seal(&Frame::Abort { reason }, &[])
        {
            // If this is lost, the other end times out.
            _ = self.client.try_send(Publish::new(&peer, &payload));
        }
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.abort("dropped before the end");
    }
}
