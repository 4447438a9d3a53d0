//! The root of a volume: one block, in two files, and all that is ever overwritten with something else while
//! it counts. Nothing relies on a new root before both copies are synced, so either may be lost.

use super::encryption::{Encryption, Encryptor, Keyring, Keys};
use super::flush::Mark;
use crate::base::disk::{Action, BLOCK_BYTES, FileKind, FileName, Files};
use crate::base::frame;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::sync::Arc;

/// Of all files, and of the rules by which commands are applied.
const FORMAT: u32 = 2;
/// The feature bit of an encrypted volume.
const ENCRYPTED: u64 = 1;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Root {
    format: u32,
    /// Secret, and the same for all volumes of a store.
    store: u64,
    pub(crate) volume: u16,
    /// How many the store has.
    volumes: u16,
    pub(crate) generation: u64,
    /// How often the volume was started.
    pub(crate) epoch: u64,
    /// The lengths of the log's files.
    pub(crate) wal: Vec<u64>,
    /// The number of the state files, 0 if there are none, and the last flush that they include.
    pub(crate) state: u64,
    pub(crate) checkpointed: Mark,
    /// The log does not end before this flush.
    pub(crate) durable: u64,
    /// A bit for each extension that a reader must know.
    features: u64,
    /// The number of the last checkpoint, and the length of the state up to its end.
    pub(crate) checkpoint: u64,
    pub(crate) state_bytes: u64,
    /// Flushes up to this epoch are in format 1.
    pub(crate) format1_epoch: u64,
    /// Dead bytes have yet to be overwritten.
    pub(crate) needs_scrub: bool,
    encryption: Option<Encryption>,
    #[serde(skip)]
    encryptor: Option<Arc<Encryptor>>,
    /// The copy that is to be overwritten first: it is not the newer one.
    #[serde(skip)]
    older: u64,
    #[serde(skip)]
    pub(crate) findings: Vec<String>,
}

/// One operation, with the file's name in its error.
pub(crate) fn run(files: &mut dyn Files, file: FileName, action: Action) -> Result<Vec<u8>, String> {
    files.run(file, action).map_err(|failure| format!("{file}: {failure}"))
}

impl Root {
    /// The id under which this store takes part in a cluster.
    pub fn node_id(&self) -> crate::base::node::NodeId {
        crate::base::node::NodeId(frame::seed(self.store, u64::MAX, 0))
    }

    pub(crate) fn salt(&self, kind: FileKind) -> u64 {
        frame::seed(self.store, self.volume.into(), kind as u64)
    }

    /// In an encrypted volume: the last checkpoint that is not encrypted. Otherwise 0.
    pub(crate) fn plain_checkpoint(&self) -> u64 {
        self.encryption.as_ref().map_or(0, |own| own.plain_checkpoint)
    }

    /// For the state, segment or index file of this number.
    pub(crate) fn file_encryptor(&self, number: u64) -> Option<&Arc<Encryptor>> {
        self.encryptor.as_ref().filter(|_| number > self.plain_checkpoint())
    }

    pub(crate) fn log_encryptor(&self, epoch: u64) -> Option<&Encryptor> {
        self.encryption.as_ref().filter(|own| epoch > own.plain_epoch).and(self.encryptor.as_deref())
    }

    /// Completes a frame for the file of this number, encrypted if that file is.
    pub(crate) fn seal(&self, number: u64, frame: &mut Vec<u8>, seed: u64) {
        if let Some(encryptor) = self.file_encryptor(number) {
            encryptor.encrypt(frame, frame::HEAD_BYTES, seed, &[]);
        }
        frame::seal(frame, seed);
    }

    /// Decrypts bytes from the file of this number, if that file is encrypted.
    pub(crate) fn decrypt<'a>(&self, number: u64, seed: u64, bytes: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        self.file_encryptor(number)
            .map_or(Some(bytes.into()), |own| own.decrypt(bytes, seed, &[]).map(Cow::Owned))
    }

    /// With `adopts`, the volume is under the current key once this root is committed.
    fn unlock(&mut self, keyring: Option<&Keyring>, adopts: bool) -> Result<(), String> {
        if let Some(keyring) = keyring.filter(|_| adopts && self.encryption.is_none()) {
            self.encryption =
                Some(keyring.create(self.volume, Encryption::after(self.epoch, self.checkpoint)));
            (self.features, self.needs_scrub) = (self.features | ENCRYPTED, self.epoch > 0);
        }
        let Some(stored) = &mut self.encryption else { return Ok(()) };
        let keyring = keyring.ok_or("the store is encrypted and no key was given; nothing was changed")?;
        let encryptor = keyring.unlock(self.volume, stored, adopts).ok_or(
            "wrong encryption key; nothing was changed. To rotate, give the old key as the previous key",
        )?;
        self.encryptor = Some(Arc::new(encryptor));
        Ok(())
    }

    pub(crate) fn write(&self, copy: u64) -> (FileName, Action) {
        let content = frame::encode(self);
        let mut bytes = [&frame::head(self.volume.into(), &content)[..], &content].concat();
        assert!(bytes.len() <= BLOCK_BYTES, "a log has few files");
        bytes.resize(BLOCK_BYTES, 0);
        (FileKind::Root.named(self.volume, copy), Action::Write { offset: 0, bytes, sync: true })
    }

    /// Writes both copies.
    pub(crate) fn commit(&mut self, files: &mut dyn Files) -> Result<(), String> {
        self.generation += 1;
        let listed = list(files)?;
        let is_there = |file: FileName| listed.iter().any(|&(name, _)| name == file);
        let newer = FileKind::Root.named(self.volume, 1 - self.older);
        if is_there(newer) {
            // A process that was killed may have left it in a cache.
            run(files, newer, Action::Sync)?;
        }
        for (file, write) in [self.write(self.older), self.write(1 - self.older)] {
            if !is_there(file) {
                run(files, file, Action::Create)?;
            }
            run(files, file, write)?;
            run(files, file, Action::SyncDirectory)?;
        }
        Ok(())
    }

    /// Whether the last checkpoint was written in format 1.
    pub(crate) fn has_format1_state(&self) -> bool {
        self.state > 0 && self.state_bytes == 0
    }

    fn decode(content: &[u8]) -> Option<Root> {
        // Older roots lack up to six fields, which these zeros supply.
        let root: Root = postcard::from_bytes(&[content, &[0; 6]].concat()).ok()?;
        match (root.format, root.features) {
            (1, 0) => {
                Some(Root { format: FORMAT, checkpoint: root.state, format1_epoch: root.epoch, ..root })
            }
            (FORMAT, 0 | ENCRYPTED) => Some(root),
            _ => None,
        }
    }

    fn read(files: &mut dyn Files, volume: u16) -> Result<Option<Root>, String> {
        let mut copies = Vec::new();
        for copy in 0..2 {
            let file = FileKind::Root.named(volume, copy);
            let bytes = files.run(file, Action::Read { offset: 0, bytes: BLOCK_BYTES }).unwrap_or_default();
            let Some(content) = frame::read(volume.into(), &bytes) else { continue };
            let root = Root::decode(content);
            copies.push(Root {
                older: 1 - copy,
                ..root.ok_or_else(|| format!("{file} was written by another version of ringbolt"))?
            });
        }
        match &mut copies[..] {
            [only] => only.findings.push(format!(
                "{} cannot be read: its copy is used",
                FileKind::Root.named(volume, only.older)
            )),
            [one, other] if one.store != other.store => {
                return Err(format!("the roots of volume {volume} belong to different stores"));
            }
            _ => {}
        }
        Ok(copies.into_iter().max_by_key(|root| root.generation))
    }
}

pub(crate) fn list(files: &mut dyn Files) -> Result<Vec<(FileName, u64)>, String> {
    files.list().map_err(|failure| format!("listing the directory: {failure}"))
}

/// The roots of a store, with new volumes if it has fewer than there are shards. `random` becomes the secret
/// of a new store.
pub fn open(files: &mut dyn Files, shards: u16, random: u64) -> Result<Vec<Root>, String> {
    open_with_keys(files, shards, random, None)
}

/// Like [`open`], for a store that is or is to be encrypted. The keys come with 32 bytes from a secure random
/// source, new at each call. With 0 shards, as for a check or a repair, each volume keeps the key it has.
pub fn open_with_keys(
    files: &mut dyn Files,
    shards: u16,
    random: u64,
    keys: Option<(&Keys, [u8; 32])>,
) -> Result<Vec<Root>, String> {
    let listed = list(files)?;
    let mut found = std::collections::BTreeMap::new();
    for &(FileName { volume, .. }, _) in listed.iter().filter(|(name, _)| name.kind == FileKind::Root) {
        found.extend(Root::read(files, volume)?.map(|root| (volume, root)));
    }
    let used = listed
        .iter()
        .filter(|(name, _)| name.kind != FileKind::Root)
        .map(|(name, _)| name.volume.saturating_add(1));
    let known = used.chain(found.values().map(|root| root.volumes)).max().unwrap_or(0);
    let (store, volumes) = (found.values().next().map_or(random, |root| root.store), known.max(shards));
    let keyring = keys.map(|(keys, entropy)| Keyring::new(keys, store, entropy));
    let root_of = |volume| {
        let mut root = match found.remove(&volume) {
            Some(root) if root.store != store => {
                return Err(format!("volume {volume} belongs to another store"));
            }
            Some(root) if volume < known => root,
            None if volume < known => return Err(format!("neither root of volume {volume} can be read")),
            begun => {
                // No root counts it before it is there: a start that is cut off has lost no volume.
                let mut root = begun.unwrap_or(Root { format: FORMAT, store, volume, ..Root::default() });
                root.commit(files)?;
                root
            }
        };
        root.unlock(keyring.as_ref(), shards > 0)?;
        Ok(Root { volumes, ..root })
    };
    (0..volumes).map(root_of).collect()
}
