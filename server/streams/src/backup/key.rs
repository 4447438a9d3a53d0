//! The key of an encrypted backup, and how the command gets it from the server.
//!
//! Each file has its own key, derived from the operator's key and a random salt in the file. The server
//! derives it on request, so the command needs no setting to encrypt, and never learns the key of the store.
//! With the operator's key in a file, the command derives the same key without a server.

use super::session::{Server, StreamKey, call};
use crate::api::backup::{Answer, CALL, Request};
use crate::base::error::Result as Answered;
use crate::base::frame;
use crate::store::encryption::{Cipher, Encryptor, Keys, stretch};
use serde::{Deserialize, Serialize};

pub type Salt = [u8; 16];

/// Precedes the salt, so that no salt yields the key of a store.
const PURPOSE: &[u8] = b"ringbolt backup";

/// The key of the one file with this salt.
#[derive(Clone, Serialize, Deserialize)]
pub struct FileKey {
    salt: Salt,
    bytes: [u8; 32],
    uses_chacha: bool,
}

impl std::fmt::Debug for FileKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("FileKey").finish_non_exhaustive()
    }
}

impl FileKey {
    /// One key for each of the operator's, the current one first. A new file needs a new random salt.
    pub fn derive(keys: &Keys, salt: Salt) -> Vec<FileKey> {
        let uses_chacha = keys.cipher == Cipher::ChaCha;
        let derive = |secret: &Vec<u8>| FileKey {
            salt,
            bytes: stretch(secret, &[PURPOSE, &salt].concat()),
            uses_chacha,
        };
        [&keys.current].into_iter().chain(&keys.previous).map(derive).collect()
    }

    /// Has the server derive the keys. There are none if its store is not encrypted.
    pub fn fetch(server: &mut dyn Server, salt: Salt) -> Result<Vec<FileKey>, String> {
        match call(server, StreamKey::default(), Request::Keys(salt), &mut Vec::new())? {
            Ok(Answer::Keys(keys)) => postcard::from_bytes(keys).ok(),
            _ => None,
        }
        .ok_or_else(|| "the server is too old to share the key of a backup".to_owned())
    }

    /// The answer of a server with these `keys`, if the request is that of [`FileKey::fetch`].
    pub fn answer(subject: &str, payload: &[u8], keys: Option<&Keys>) -> Option<Vec<u8>> {
        let Request::Keys(salt) = postcard::from_bytes(payload).ok().filter(|_| subject == CALL)? else {
            return None;
        };
        let keys = frame::encode(&keys.map(|keys| FileKey::derive(keys, salt)).unwrap_or_default());
        Some(frame::encode(&Answered::Ok(Answer::Keys(keys[..].into()))))
    }

    pub(super) fn salt(&self) -> Salt {
        self.salt
    }

    pub(super) fn encryptor(&self) -> Encryptor {
        Encryptor::new(&self.bytes, if self.uses_chacha { Cipher::ChaCha } else { Cipher::Aes }, self.salt)
    }
}
