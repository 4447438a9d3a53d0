//! The sender of a request, and the address of its reply.
//!
//! The host and the other nodes know only [`Asker`] and [`Address`], which have no field for a node.
//! Frames therefore mark the client of another node with a bit in its shard, and put the node in front of its
//! reply subject. Only this file knows that encoding.

use super::host::{Address, Asker};
use crate::base::node::NodeId;
use crate::base::time::SECOND;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// Set in an encoded [`Asker::shard`] if the client is connected to another node.
const REMOTE: u16 = 1 << 15;
/// Characters per number in front of an encoded reply subject. Each holds seven bits.
const DIGITS: usize = 10;
/// How long interest in the reply subject of a forwarded pull may take to arrive over the routes.
pub const INTEREST_NANOS: u64 = 2 * SECOND;

/// The node through which a forwarded request has entered the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ingress {
    pub node: NodeId,
    /// For a pull: until this monotonic time, interest in the reply subject may still be on its way over the
    /// routes. 0 if the reply is sent without checking for interest.
    pub interest_due: u64,
}

impl Ingress {
    /// The monotonic time at which a request that may wait, such as a pull, has reached this node.
    pub fn arrival(self) -> Option<u64> {
        self.interest_due.checked_sub(INTEREST_NANOS)
    }
}

/// The sender of a message or request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Client {
    /// The connection, as the host of the client's node has identified it.
    pub requester: Asker,
    /// `None` unless another node has forwarded the request.
    pub ingress: Option<Ingress>,
}

impl Client {
    #[inline]
    pub fn local(requester: Asker) -> Client {
        Client { requester, ingress: None }
    }

    /// Identifies the connection within the cluster, whether or not the request has passed other nodes.
    pub fn connection(self, this_node: NodeId) -> (NodeId, u16, u32, u32) {
        let Asker { shard, slot, generation, .. } = self.requester;
        (self.ingress.map_or(this_node, |ingress| ingress.node), shard, slot, generation)
    }

    /// Returns the client and its reply subject as frames carry them.
    pub(super) fn encode(self, reply: &str) -> (Asker, Cow<'_, str>) {
        let Some(ingress) = self.ingress else { return (self.requester, reply.into()) };
        let requester = Asker { shard: self.requester.shard | REMOTE, ..self.requester };
        if reply.is_empty() {
            return (requester, reply.into());
        }
        let mut encoded = String::with_capacity(2 * DIGITS + reply.len());
        for number in [ingress.node.0, ingress.interest_due] {
            encoded.extend((0..DIGITS).map(|index| char::from((number >> (7 * index)) as u8 & 0x7f)));
        }
        encoded.push_str(reply);
        (requester, encoded.into())
    }

    /// Reverses [`Client::encode`]. A remote client whose reply subject lacks the node gets no reply.
    #[inline]
    pub(super) fn decode(requester: Asker, reply: &str) -> (Client, &str) {
        if requester.shard & REMOTE == 0 {
            return (Client::local(requester), reply);
        }
        let requester = Asker { shard: requester.shard & !REMOTE, ..requester };
        let Some((digits, reply)) = reply.split_at_checked(2 * DIGITS) else {
            return (Client { requester, ingress: Some(Ingress::default()) }, "");
        };
        let number = |digits: &[u8]| digits.iter().rfold(0, |number, &digit| number << 7 | u64::from(digit));
        let (node, due) = digits.as_bytes().split_at(DIGITS);
        let ingress = Ingress { node: NodeId(number(node)), interest_due: number(due) };
        (Client { requester, ingress: Some(ingress) }, reply)
    }
}

/// Where the reply to a request goes. With an empty subject, the client wants no reply.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "EncodedReply", into = "EncodedReply")]
pub struct Reply {
    pub client: Client,
    pub subject: Box<str>,
}

impl Reply {
    /// Returns the destination of the reply in this account.
    #[inline]
    pub fn within<'a>(&'a self, account: &'a str) -> Destination<'a> {
        Destination { client: Some(self.client), ..Destination::new(account, &self.subject) }
    }

    /// Returns the address by which output reaches `subject` through the node and shard of a remote client,
    /// because other shards of that node may not know the client's subscription yet. Returns `None` if the
    /// client is local or wants no reply.
    pub fn relay(&self, subject: &str) -> Option<Reply> {
        let ingress = self.client.ingress.filter(|_| !self.subject.is_empty())?;
        let client = Client {
            requester: Asker::relay(self.client.requester.shard),
            // This time has passed, so the subject needs interest at once.
            ingress: Some(Ingress { interest_due: 1, ..ingress }),
        };
        Some(Reply { client, subject: subject.into() })
    }
}

/// A [`Reply`] in a frame.
#[derive(Serialize, Deserialize)]
struct EncodedReply {
    asker: Asker,
    subject: Box<str>,
}

impl From<Reply> for EncodedReply {
    fn from(reply: Reply) -> EncodedReply {
        let (asker, subject) = reply.client.encode(&reply.subject);
        EncodedReply { asker, subject: subject.into() }
    }
}

impl From<EncodedReply> for Reply {
    fn from(encoded: EncodedReply) -> Reply {
        let (client, subject) = Client::decode(encoded.asker, &encoded.subject);
        Reply { client, subject: subject.into() }
    }
}

/// Where the engine sends a message: an [`Address`] on this node or on the client's.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    pub account: &'a str,
    pub subject: &'a str,
    /// If not empty, only members of this queue group count as interest.
    pub group: &'a str,
    /// The client that named the subject. Its permissions apply.
    pub client: Option<Client>,
}

impl<'a> Destination<'a> {
    #[inline]
    pub fn new(account: &'a str, subject: &'a str) -> Destination<'a> {
        Destination { account, subject, group: "", client: None }
    }

    #[inline]
    pub fn ingress(&self) -> Option<Ingress> {
        self.client?.ingress
    }

    /// The address on the client's node.
    #[inline]
    pub fn address(&self) -> Address<'a> {
        let asker = self.client.map(|client| client.requester);
        Address { account: self.account, subject: self.subject, group: self.group, asker }
    }
}

impl<'a> From<Address<'a>> for Destination<'a> {
    fn from(Address { account, subject, group, asker }: Address<'a>) -> Destination<'a> {
        Destination { account, subject, group, client: asker.map(Client::local) }
    }
}
