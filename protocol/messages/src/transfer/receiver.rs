//! The receiving end of a transfer.

use super::channel::Channel;
use super::error::TransferError;
use super::frame::Frame;
use super::options::Options;
use crate::error::invalid;
use ringbolt_client::{Client, Error as ClientError, Message};
use std::time::Instant;

/// The receiving end of a transfer.
pub struct Receiver {
    channel: Channel,
    name: String,
    received: u64,
    is_complete: bool,
}

impl Receiver {
    /// Accepts an offer that arrived on a subscription. An offer above the size limit is refused.
    pub async fn accept(client: &Client, offer: &Message, options: &Options) -> Result<Self, TransferError> {
        let mut channel = Channel::new(client, options).await?;
        (channel.context, channel.peer) = (offer.subject.clone(), offer.reply.clone());
        let result = answer(&mut channel, &offer.payload).await;
        Ok(Self { name: channel.end(result)?, channel, received: 0, is_complete: false })
    }

    /// The name that the sender chose. Do not use it as a path without checking it.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The size that the sender announced.
    pub fn size(&self) -> Option<u64> {
        self.channel.size
    }

    /// The sender's verified public key, if the codec trusts keys.
    pub fn signer(&self) -> Option<&str> {
        self.channel.signer.as_deref()
    }

    /// The next checked chunk, or `None` once the data is complete.
    ///
    /// Dropping the future makes the transfer fail.
    pub async fn read(&mut self) -> Result<Option<Vec<u8>>, TransferError> {
        self.channel.begin()?;
        let result = self.await_chunk().await;
        self.channel.end(result)
    }

    /// Tells the sender that the transfer succeeded. Call it when all data has been read and stored.
    ///
    /// Like any publish, the confirmation is queued: flush or close the client before the program exits.
    pub async fn confirm(mut self) -> Result<(), TransferError> {
        if self.read().await?.is_some() {
            return Err(invalid("the transfer has unread data").into());
        }
        self.channel.send(Frame::Ack { count: self.received + 1 }).await?;
        self.channel.peer = None;
        Ok(())
    }

    /// Gives up, and tells the sender why.
    pub fn abort(mut self, reason: &str) {
        self.channel.abort(reason);
    }

    async fn await_chunk(&mut self) -> Result<Option<Vec<u8>>, TransferError> {
        let start = Instant::now();
        while !self.is_complete {
            let left =
                self.channel.options.timeout.checked_sub(start.elapsed()).ok_or(ClientError::TimedOut)?;
            match self.channel.receive(left).await? {
                Some((Frame::Chunk { index }, data)) if index == self.received => {
                    self.channel.count(&data)?;
                    self.is_complete = data.is_empty();
                    if !self.is_complete {
                        self.received += 1;
                        self.channel.send(Frame::Ack { count: self.received }).await?;
                        return Ok(Some(data));
                    }
                }
                Some((Frame::Probe { count, round }, _)) => {
                    self.channel.send(Frame::Ack { count: self.received }).await?;
                    if count > self.received {
                        self.channel.send(Frame::Resend { round }).await?;
                    }
                }
                // A duplicate, or a chunk after a gap.
                Some((Frame::Chunk { .. }, _)) | None => {}
                Some((frame, _)) => return Err(invalid(format!("unexpected {frame:?}")).into()),
            }
        }
        Ok(None)
    }
}

/// Replies to an offer and returns its name.
async fn answer(channel: &mut Channel, offer: &[u8]) -> Result<String, TransferError> {
    let (Frame::Offer { inbox, name, size }, _) = channel.open(offer)? else {
        return Err(invalid("the message does not offer a transfer").into());
    };
    channel.context = inbox.clone();
    channel.announce(size)?;
    let Options { chunk_bytes, window, .. } = channel.options;
    channel.send(Frame::Accept { inbox: channel.inbox.clone(), chunk_bytes, window }).await?;
    channel.context = format!("{inbox} {}", channel.inbox);
    channel.peer = Some(inbox);
    Ok(name)
}
