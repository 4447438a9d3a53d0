//! The sending end of a transfer.

use super::channel::Channel;
use super::error::TransferError;
use super::frame::Frame;
use super::options::Options;
use crate::error::invalid;
use ringbolt_client::{Client, Error as ClientError, Publish};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The sending end of a transfer.
pub struct Sender {
    channel: Channel,
    /// Sealed chunks, starting with number `acknowledged`.
    in_flight: VecDeque<Vec<u8>>,
    acknowledged: u64,
    round: u64,
}

impl Sender {
    /// Offers a transfer on `subject`, and waits until a receiver accepts it.
    ///
    /// `name` is any text for the receiver. If `size` is given, exactly that many bytes must follow.
    pub async fn offer(
        client: &Client,
        subject: &str,
        name: &str,
        size: Option<u64>,
        options: &Options,
    ) -> Result<Self, TransferError> {
        let mut channel = Channel::new(client, options).await?;
        channel.announce(size)?;
        channel.context = subject.into();
        let offer =
            channel.seal(&Frame::Offer { inbox: channel.inbox.clone(), name: name.into(), size }, &[])?;
        let reply = client.send_request(Publish::new(subject, &offer), options.timeout).await?;
        channel.context = channel.inbox.clone();
        let (Frame::Accept { inbox, chunk_bytes, window }, _) = channel.open(&reply.payload)? else {
            return Err(invalid("the reply does not accept the transfer").into());
        };
        channel.context = format!("{} {inbox}", channel.inbox);
        channel.peer = Some(inbox);
        channel.limit(chunk_bytes, window)?;
        Ok(Self { channel, in_flight: VecDeque::new(), acknowledged: 0, round: 0 })
    }

    /// Sends `data` in chunks, and waits while the window is full. Small writes are not combined.
    ///
    /// Dropping the future makes the transfer fail.
    pub async fn write(&mut self, data: &[u8]) -> Result<(), TransferError> {
        for chunk in data.chunks(self.channel.options.chunk_bytes) {
            self.send(chunk, self.channel.options.window - 1).await?;
        }
        Ok(())
    }

    /// Ends the data, and waits until the receiver confirms all of it.
    ///
    /// After a timeout the outcome is uncertain, because only the confirmation may have been lost.
    pub async fn finish(mut self) -> Result<(), TransferError> {
        self.send(&[], 0).await?;
        self.channel.peer = None;
        Ok(())
    }

    /// Gives up, and tells the receiver why.
    pub fn abort(mut self, reason: &str) {
        self.channel.abort(reason);
    }

    /// Sends one chunk, then waits until at most `in_flight_max` are unacknowledged.
    async fn send(&mut self, chunk: &[u8], in_flight_max: usize) -> Result<(), TransferError> {
        self.channel.begin()?;
        let sending = async {
            self.channel.count(chunk)?;
            let payload = self.channel.seal(&Frame::Chunk { index: self.sent() }, chunk)?;
            self.channel.publish(&payload).await?;
            self.in_flight.push_back(payload);
            while self.in_flight.len() > in_flight_max {
                self.await_progress().await?;
            }
            Ok(())
        };
        let result = sending.await;
        self.channel.end(result)
    }

    async fn await_progress(&mut self) -> Result<(), TransferError> {
        let start = Instant::now();
        loop {
            let left =
                self.channel.options.timeout.checked_sub(start.elapsed()).ok_or(ClientError::TimedOut)?;
            match self.channel.receive(left.min(PROBE_INTERVAL)).await?.map(|(frame, _)| frame) {
                // Resending now would pile up copies at a receiver that is only slow.
                None => self.channel.send(Frame::Probe { count: self.sent(), round: self.round }).await?,
                Some(Frame::Ack { count }) if count <= self.acknowledged => {}
                Some(Frame::Ack { count }) if count <= self.sent() => {
                    self.in_flight.drain(..(count - self.acknowledged) as usize);
                    self.acknowledged = count;
                    return Ok(());
                }
                Some(Frame::Resend { round }) if round < self.round => {}
                Some(Frame::Resend { round }) if round == self.round => {
                    self.round += 1;
                    for payload in &self.in_flight {
                        self.channel.publish(payload).await?;
                    }
                }
                Some(frame) => return Err(invalid(format!("unexpected {frame:?}")).into()),
            }
        }
    }

    fn sent(&self) -> u64 {
        self.acknowledged + self.in_flight.len() as u64
    }
}
