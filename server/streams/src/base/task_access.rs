//! What a request carries about its sender. Only the sender's own server knows the user and its rules, and
//! only the leader that serves the request knows which task it reaches.

use ringbolt_protocol::headers;
use ringbolt_protocol::subject::matches;
use serde::{Deserialize, Serialize};

/// Patterns of the capabilities that the answer must not show, separated by spaces.
pub const DENIED: &str = "Nats-Task-Denied";
/// The [`Author`]s of a schedule or a signal as a JSON array: the client's user, and then those of any leaf
/// links.
pub const AUTHORS: &str = "Nats-Task-Author";
/// The fault of an author that the server cannot judge yet. A due task waits for that.
pub const UNLOADED_ACCOUNT: &str = "the account of its author is not loaded";
const AUTHORS_BYTES_MAX: usize = 32 << 10;

/// The value of [`DENIED`]. A client that sends the header itself only hides more.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Denied(Box<str>);

impl Denied {
    pub fn read(block: &[u8]) -> Denied {
        headers::find(block, DENIED)
            .map(|text| Denied(String::from_utf8_lossy(text).into()))
            .unwrap_or_default()
    }

    /// An empty capability is unknown, and may therefore be a denied one.
    pub fn covers(&self, capability: &str) -> bool {
        self.0.split_ascii_whitespace().any(|pattern| capability.is_empty() || matches(pattern, capability))
    }

    /// Whether a request that has `named` a capability, or none, finds the tasks of this one. The sender's
    /// server has already checked a named capability.
    pub fn lets_reach(&self, named: &str, capability: &str) -> bool {
        if named.is_empty() { !self.covers(capability) } else { named == capability }
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }
}

/// A user on whose rights a schedule depends. This type is stored as JSON with the schedule.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Author {
    pub user: String,
    /// `None` if the servers with the schedule cannot look the user up, as for a callout.
    pub right: Option<AuthorRight>,
}

/// The right that a user has used, and must keep.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AuthorRight {
    /// These two differ from the schedule's if the request has crossed an import.
    pub account: String,
    pub subject: String,
    pub kind: UserKind,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UserKind {
    /// A configured user of clients.
    Client,
    /// A configured user of the listener for leaf nodes.
    Leaf,
    Jwt(JwtIssue),
}

/// How a user with a JWT has got its rights. The schedules of version 0.6.0 have only the first field.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct JwtIssue {
    /// The Unix time in seconds of the latest revocation that the JWT had survived, or 0.
    pub revoked_until: i64,
    /// The key that has signed the JWT, and a hash of that key's templates.
    pub signer: String,
    pub templates: u32,
    /// The user had the default permissions of its account.
    pub has_defaults: bool,
}

impl Author {
    /// The authors in the headers of a request or a stored schedule.
    pub fn read_all(block: &[u8]) -> Vec<Author> {
        let text = headers::find(block, AUTHORS).filter(|text| text.len() <= AUTHORS_BYTES_MAX);
        text.and_then(|text| serde_json::from_slice(text).ok()).unwrap_or_default()
    }

    /// The value of [`AUTHORS`], which is empty if there are none.
    pub fn write_all(authors: &[Author]) -> String {
        match authors {
            [] => String::new(),
            _ => serde_json::to_string(authors).expect("strings can be encoded"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unreadable authors would count as none, and their schedule would no longer stop.
    #[test]
    fn the_authors_that_version_0_5_0_stores_stay_readable() {
        let stored = concat!(
            r#"[{"user":"a","right":null},"#,
            r#"{"user":"b","right":{"account":"A","subject":"s","kind":"client"}},"#,
            r#"{"user":"c","right":{"account":"A","subject":"s","kind":"leaf"}},"#,
            r#"{"user":"d","right":{"account":"A","subject":"s","kind":{"jwt":{"revoked_until":7}}}}]"#,
        );
        let block = format!("NATS/1.0\r\nNats-Task-Author: {stored}\r\n\r\n");
        let current = stored.replace(":7}", r#":7,"signer":"","templates":0,"has_defaults":false}"#);
        assert_eq!(Author::write_all(&Author::read_all(block.as_bytes())), current);
        let block = format!("NATS/1.0\r\nNats-Task-Author: {current}\r\n\r\n");
        assert_eq!(Author::write_all(&Author::read_all(block.as_bytes())), current);
    }
}
