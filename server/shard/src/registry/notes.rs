//! What the registry sends between shards (notes) and between servers (frames).
//!
//! Frames are JSON, and unknown fields are ignored, so servers of different versions can share a cluster.

use super::api::Answer;
use crate::base::ids::{AccountId, PublisherId};
use ringbolt_protocol::headers::find;
use serde::{Deserialize, Serialize};

/// The end of a server's id, which changes at each start. The ids of its agents begin with it.
pub fn tag_of(server_id: &str) -> &str {
    &server_id[server_id.floor_char_boundary(server_id.len().saturating_sub(12))..]
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Note {
    Input(Input),
    Reply(Asker, Answer),
    /// The receiver's oldest request is complete. For a call, these are the agents to try. The engine has
    /// counted the call as running on the first, if it has a reply subject.
    Done(Vec<Choice>),
    /// The last agent of an inbox is gone.
    Lost(AccountId, String, Loss),
    /// Like `Done` without agents, for a call of a capability that task workers have.
    OnlyWorkers,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Choice {
    pub subject: String,
    pub callee: Callee,
    /// Other agents have the same inbox.
    pub is_shared: bool,
}

/// The agent that a call went to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Callee {
    pub account: String,
    pub inbox: String,
    pub id: String,
}

/// Why the calls to an inbox will not be answered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Loss {
    Disconnected,
    Expired,
    NodeLost,
    /// The connections that subscribed to the inbox have closed.
    Closed,
}

impl Loss {
    /// The loss behind the reason of a `down` event. An agent that has left may still answer.
    pub fn of(reason: &str) -> Option<Loss> {
        match reason {
            "disconnected" => Some(Loss::Disconnected),
            "expired" => Some(Loss::Expired),
            "node_lost" => Some(Loss::NodeLost),
            _ => None,
        }
    }
}

/// Work for the shard that holds the registry.
#[derive(Debug, Serialize, Deserialize)]
pub enum Input {
    Request(Request),
    /// A connection that has sent a registration is closed.
    Closed(PublisherId),
    /// A frame from the peer with this tag.
    Frame {
        peer: String,
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
        is_request: bool,
    },
    /// A call goes to a substitute.
    Started(Callee),
    /// A call that was counted as running is no longer followed.
    Ended(Callee, Outcome),
}

/// What the end of a call says about its agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Outcome {
    Answered,
    /// An error with a code from 400 to 499, which blames the call or says that the agent is full.
    Rejected,
    Failed,
    TimedOut,
    Unknown,
}

impl Outcome {
    /// Reads the error headers of the NATS services API.
    pub fn of_reply(block: &[u8]) -> Outcome {
        match [find(block, "Nats-Service-Error-Code"), find(block, "Nats-Service-Error")] {
            [None, None] => Outcome::Answered,
            [Some([b'4', _, _]), _] => Outcome::Rejected,
            _ => Outcome::Failed,
        }
    }

    pub fn is_error(self) -> bool {
        matches!(self, Outcome::Rejected | Outcome::Failed)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub asker: Asker,
    pub account: String,
    pub subject: String,
    pub body: String,
    /// The connection identifies the client, and the client's later requests will come to this registry.
    pub is_direct: bool,
}

/// Where a reply goes. Only the server that received the request can interpret this.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Asker {
    pub client: PublisherId,
    pub account: AccountId,
    pub reply: Option<String>,
    pub may_publish_reply: bool,
    pub correlation_id: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Frame {
    /// The changes with versions in `after + 1..=until`. Without changes, this is a heartbeat.
    Changes {
        round: u64,
        after: u64,
        until: u64,
        changes: Vec<(u32, Change)>,
        /// In a heartbeat, the sender's unanswered calls.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        running: Vec<(Callee, u32)>,
    },
    /// The version that the receiver of a round has reached.
    Ack {
        round: u64,
        version: u64,
    },
    /// A request about one of the receiver's agents, and its answer.
    Forward(Request),
    Reply(Asker, Answer),
}

/// The new content of one of the sender's slots.
#[derive(Debug, Serialize, Deserialize)]
pub enum Change {
    Agent(Box<Profile>, Status),
    Status(Status),
    /// With the reason why the agent is gone.
    Vacant(String),
}

/// The part of an agent that never changes.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct Profile {
    pub account: String,
    pub id: String,
    pub name: String,
    pub zone: String,
    pub caps: Vec<String>,
    pub inbox: String,
    pub load_per_call: f64,
    /// The members of the JSON object that clients see, except for the status.
    pub members: String,
    /// The agent takes tasks, and no calls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_worker: bool,
}

impl Profile {
    /// Approximate memory use, including the indexes and the owner's records.
    pub fn bytes(&self) -> usize {
        let texts =
            [&self.account, &self.id, &self.name, &self.zone, &self.inbox].into_iter().chain(&self.caps);
        256 + self.members.len() + texts.map(|text| 96 + 2 * text.len()).sum::<usize>()
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Status {
    pub load: f64,
    pub healthy: bool,
}

#[cfg(test)]
mod tests {
    use super::Frame;

    #[test]
    fn frames_of_the_first_version_keep_their_encoding() {
        for line in include_str!("frames.jsonl").lines() {
            let frame: Frame = serde_json::from_str(line).expect(line);
            assert_eq!(serde_json::to_string(&frame).expect("plain data"), line);
        }
    }
}
