//! Handles the frames that a server sends.

use super::{CORRELATED, INBOX, Outbox, Session, Stage, Token};
use crate::error::{Error, Result};
use crate::event::{Event, ServerInfo};
use crate::message::MessageRef;
use ringbolt_protocol::command::{Deliver, SubjectRef};
use ringbolt_protocol::limits::FRAME_BODY_BYTES_CEILING;
use ringbolt_protocol::native::control::{Close, CloseCode, Control, Pong, Refusal, RefusalCode, Welcome};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::header::FrameType;
use ringbolt_protocol::native::notices::Notices;
use std::time::Duration;

const LIMITS: DecodeLimits = DecodeLimits { body_bytes_max: FRAME_BODY_BYTES_CEILING };
/// Of the oldest server that this client works with.
const MINOR_VERSION_MIN: u32 = 6;

impl Session {
    /// Processes the whole frames at the start of `input` and returns their length. The handler gets each
    /// message, with its request's token if it is a reply. An error ends the connection.
    #[inline]
    pub fn receive(
        &mut self,
        input: &[u8],
        handler: &mut impl FnMut(MessageRef<'_>, Option<Token>, &mut Outbox),
    ) -> Result<usize> {
        (self.link.silent_intervals, self.link.probe) = (0, None);
        let mut rest = input;
        while !rest.is_empty() {
            let decoded = decode_frame(rest, &LIMITS).map_err(|error| self.undecodable(rest, &error))?;
            let Decoded::Frame { frame, consumed } = decoded else { break };
            match frame {
                Frame::Deliver(head) => {
                    let payload = &head.payload[head.header_bytes as usize..];
                    self.deliver(&head, std::iter::once(payload), handler)?;
                }
                Frame::DeliverBatch(batch) => {
                    let head = Deliver {
                        flags: batch.flags,
                        timestamp_nanos: batch.timestamp_nanos,
                        correlation_id: batch.correlation_id,
                        subscription_id: batch.subscription_id,
                        subject: batch.subject,
                        reply: None,
                        header_bytes: 0,
                        payload: &[],
                    };
                    self.deliver(&head, batch.messages.payloads(), handler)?;
                }
                Frame::Control(control) => self.control(&control, &rest[..consumed])?,
                Frame::Publish(_) | Frame::PublishBatch(_) => return Err(unexpected(rest)),
            }
            rest = &rest[consumed..];
        }
        Ok(input.len() - rest.len())
    }

    #[inline]
    fn deliver<'a>(
        &mut self,
        head: &Deliver<'a>,
        mut payloads: impl Iterator<Item = &'a [u8]>,
        handler: &mut impl FnMut(MessageRef<'_>, Option<Token>, &mut Outbox),
    ) -> Result<()> {
        let Some(subscription) = self.subscriptions.get(&head.subscription_id) else { return Ok(()) };
        let text =
            |bytes| str::from_utf8(bytes).map_err(|_| Error::Protocol("a subject is not UTF-8".into()));
        let mut message = MessageRef {
            subscription: head.subscription_id,
            subject: match head.subject {
                SubjectRef::Literal(subject) => text(subject)?,
                SubjectRef::Interned(0) => &subscription.options.pattern,
                SubjectRef::Interned(_) => return Err(Error::Protocol("unknown subject number".into())),
            },
            reply: head.reply.map(text).transpose()?,
            headers: &head.payload[..head.header_bytes as usize],
            payload: &[],
            priority: head.flags.priority(),
            compression: head.flags.compression(),
            correlation_id: head.correlation_id,
            timestamp_nanos: head.timestamp_nanos,
        };
        if head.subscription_id != INBOX {
            for payload in payloads {
                self.statistics.received += 1;
                handler(MessageRef { payload, ..message }, None, &mut self.outbox);
            }
            return Ok(());
        }
        let token = match message.subject.get(self.inbox_bytes..).unwrap_or_default() {
            CORRELATED => head.correlation_id,
            digits => Token::from_str_radix(digits, 16).unwrap_or_default(),
        };
        // Only the first reply counts, and only while the caller waits.
        if self.requests.remove(&token).is_some() {
            self.statistics.received += 1;
            message.payload = payloads.next().unwrap_or_default();
            if message.payload.is_empty() && message.headers.starts_with(b"NATS/1.0 503") {
                self.outcomes.push_back((token, Err(Error::of_unavailable(message.headers))));
            } else {
                handler(message, Some(token), &mut self.outbox);
            }
        }
        Ok(())
    }

    fn control(&mut self, control: &Control<'_>, frame: &[u8]) -> Result<()> {
        match *control {
            Control::Welcome(welcome) => {
                self.check_version(welcome.server_version)?;
                self.welcome(&welcome, frame);
            }
            Control::Challenge(_) | Control::Ping(_) if self.stage == Stage::Closing => {}
            Control::Challenge(challenge) if std::mem::take(&mut self.link.awaits_challenge) => {
                self.link
                    .credentials
                    .prove(&challenge, |proof| self.outbox.control(&Control::Proof(proof)))?;
            }
            // Any output tells the server that this client is alive.
            Control::Ping(_) if self.outbox.is_full() => {}
            Control::Ping(ping) => {
                self.outbox.control(&Control::Pong(Pong { correlation_id: ping.correlation_id }));
            }
            Control::Pong(pong) => self.pong(pong.correlation_id),
            Control::Subscribed(subscribed) => self.subscribed(subscribed.id),
            Control::Unsubscribed(unsubscribed) => self.end_subscription(unsubscribed.id, Error::Closed),
            Control::Refusal(refusal) => self.refusal(&refusal)?,
            Control::Flow(flow) => {
                self.link.is_paused = flow.paused;
                self.events.push(Event::Flow { paused: flow.paused });
            }
            Control::Close(close) => {
                if close.code == CloseCode::ShuttingDown {
                    self.dismissed = self.connection().or(self.dismissed);
                }
                return Err(close_error(&close));
            }
            _ => return Err(unexpected(frame)),
        }
        Ok(())
    }

    /// Refuses a server that is too old. Repeated refusals close the client, as rejected credentials do.
    fn check_version(&mut self, version: &str) -> Result<()> {
        let minor = version.strip_prefix("0.").and_then(|rest| rest.split('.').next()?.parse::<u32>().ok());
        if minor.is_none_or(|minor| minor >= MINOR_VERSION_MIN) {
            return Ok(());
        }
        self.rejections += 1;
        Err(Error::Connect(format!(
            "{}: the server reports ringbolt {version}; upgrade it to 0.{MINOR_VERSION_MIN}.0 or later first \
             (see docs/operating/upgrade.md)",
            self.servers.current
        )))
    }

    fn welcome(&mut self, welcome: &Welcome<'_>, frame: &[u8]) {
        let Notices { lame_duck, connect_urls, .. } = Notices::from_welcome(frame);
        let connect_urls: Vec<String> = connect_urls.split_terminator(',').map(str::to_owned).collect();
        if !self.options.ignore_discovered_servers {
            self.servers.learn(&connect_urls);
        }
        if lame_duck && !std::mem::replace(&mut self.link.is_lame_duck, true) {
            self.dismissed = self.connection().or(self.dismissed);
            self.events.push(Event::LameDuck);
        }
        self.link.server_ping_interval = Duration::from_millis(welcome.ping_interval_millis.into());
        self.link.is_renewing &= welcome.correlation_id == 0;
        self.outbox.payload_bytes_max = welcome.payload_bytes_max.min(FRAME_BODY_BYTES_CEILING) as usize;
        self.info = Some(ServerInfo {
            address: self.servers.current.to_string(),
            transport: self.transport,
            server_id: welcome.server_id.into(),
            server_name: welcome.server_name.into(),
            version: welcome.server_version.into(),
            payload_bytes_max: self.outbox.payload_bytes_max,
            account: welcome.account.into(),
            user: welcome.user.into(),
            streams: welcome.streams,
            expires_unix_millis: welcome.expires_unix_millis,
            connect_urls,
        });
        if self.stage == Stage::Connecting {
            self.stage = Stage::Restoring;
            let ids: Vec<u32> = self.subscriptions.keys().copied().collect();
            ids.into_iter().for_each(|id| self.send_subscription(id));
        }
    }

    fn subscribed(&mut self, id: u32) {
        self.link.inactive.remove(&id);
        if let Some(subscription) = self.subscriptions.get_mut(&id)
            && !std::mem::replace(&mut subscription.was_active, true)
            && id != INBOX
        {
            self.outcomes.push_back((id.into(), Ok(())));
        }
    }

    fn refusal(&mut self, refusal: &Refusal<'_>) -> Result<()> {
        let error = match refusal.code {
            RefusalCode::NoResponders => Error::NoResponders,
            code => Error::Refused { code, message: refusal.message.into() },
        };
        match refusal.frame_type {
            FrameType::Publish | FrameType::PublishBatch => self.publish_refused(refusal, error),
            FrameType::Subscribe if refusal.code == RefusalCode::Overloaded => {
                self.link.overloaded.push(refusal.id);
            }
            FrameType::Subscribe => self.end_subscription(refusal.id, error),
            FrameType::Unsubscribe => self.end_subscription(refusal.id, Error::Closed),
            // This too proves that the server has processed all earlier frames.
            FrameType::Ping => self.pong(refusal.correlation_id),
            _ => return Err(Error::Protocol(refusal.message.into())),
        }
        Ok(())
    }

    #[cold]
    fn undecodable(&self, input: &[u8], error: &dyn std::error::Error) -> Error {
        Error::Protocol(match (self.stage, input[0]) {
            (Stage::Connecting, b'I') => "this is a NATS port; use the native one, 7700 by default".into(),
            _ => error.to_string(),
        })
    }
}

fn unexpected(frame: &[u8]) -> Error {
    Error::Protocol(format!("unexpected frame of type {}", frame[2]))
}

fn close_error(close: &Close<'_>) -> Error {
    let reason = close.message.to_owned();
    match close.code {
        CloseCode::Unauthorized | CloseCode::Expired | CloseCode::Revoked => Error::Unauthorized(reason),
        CloseCode::ProtocolError => Error::Protocol(reason),
        _ => Error::Disconnected(reason),
    }
}
