//! A message or request inside the engine. The host and the other nodes see it as an [`Incoming`].

use super::host::Incoming;
use super::reply::{Client, Reply};
use ringbolt_protocol::nats::COMPATIBLE_API_LEVEL;
use ringbolt_protocol::{decimal, headers};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;

#[derive(Clone, Copy, Debug)]
pub struct Input<'a> {
    pub account: &'a str,
    pub client: Client,
    pub subject: &'a str,
    /// The message is a replayed dead letter that the stream has stored under this subject before, so the
    /// stream must not transform the subject again.
    pub has_stored_subject: bool,
    /// Empty if the client wants no reply.
    pub reply: &'a str,
    pub headers: &'a [u8],
    pub payload: &'a [u8],
}

impl Input<'_> {
    #[inline]
    pub fn bytes(&self) -> usize {
        self.subject.len() + self.reply.len() + self.headers.len() + self.payload.len()
    }

    /// Whether the client requires a higher level of the JetStream API than this server has.
    pub fn is_too_new(&self) -> bool {
        let level = headers::find(self.headers, "Nats-Required-Api-Level");
        level.is_some_and(|text| {
            decimal::parse(text, 9).is_none_or(|level| level > COMPATIBLE_API_LEVEL.into())
        })
    }

    #[inline]
    pub fn is_fast_batch(&self) -> bool {
        self.reply.as_bytes().last_chunk() == Some(b".$FI")
    }

    #[inline]
    pub fn reply(&self) -> Reply {
        Reply { client: self.client, subject: self.reply.into() }
    }
}

impl<'a> From<Incoming<'a>> for Input<'a> {
    #[inline]
    fn from(Incoming { account, asker, subject, reply, headers, payload }: Incoming<'a>) -> Input<'a> {
        let stored_subject = subject.strip_prefix(Incoming::REPLAYED);
        Input {
            account,
            client: Client::local(asker),
            subject: stored_subject.unwrap_or(subject),
            has_stored_subject: stored_subject.is_some(),
            reply,
            headers,
            payload,
        }
    }
}

impl Serialize for Input<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Input { account, headers, payload, .. } = *self;
        let (asker, reply) = self.client.encode(self.reply);
        let subject: Cow<'_, str> = if self.has_stored_subject {
            format!("{}{}", Incoming::REPLAYED, self.subject).into()
        } else {
            self.subject.into()
        };
        Incoming { account, asker, subject: &subject, reply: &reply, headers, payload }.serialize(serializer)
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Input<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Input<'a>, D::Error> {
        let incoming = Incoming::deserialize(deserializer)?;
        let (client, reply) = Client::decode(incoming.asker, incoming.reply);
        Ok(Input { client, reply, ..incoming.into() })
    }
}
