//! The root (superblock) of a volume: one block, stored in two files, that lists the log files and the last
//! checkpoint.
//!
//! The root is the only live data that is overwritten in place. Nothing relies on a new root before both
//! copies are synced, so either copy may be lost.

use super::encryption::{Encryption, Encryptor, Keyring, Keys};
use super::flush::Mark;
use crate::base::disk::{Action, BLOCK_BYTES, FileKind, FileName, Files};
use crate::base::frame;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::sync::Arc;

/// The version of all file formats, and of the rules by which commands are applied.
const FORMAT: u32 = 2;
/// The feature bit of an encrypted volume.
const ENCRYPTED: u64 = 1;
/// The feature bit of a volume whose index pages may hold subject names.
const NAMED_ROWS: u64 = 2;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Root {
    format: u32,
    /// A random secret, the same in all volumes of a store. It salts the checksums.
    store: u64,
    pub(crate) volume: u16,
    /// The number of volumes in the store.
    volumes: u16,
    /// Increases with each write. The copy with the higher value is used.
    pub(crate) generation: u64,
    /// How often the volume was started.
    pub(crate) epoch: u64,
    /// The length of each log file, in bytes.
    pub(crate) wal: Vec<u64>,
    /// The number of the state files, or 0 if there are none.
    pub(crate) state: u64,
    /// The last flush that the state files include.
    pub(crate) checkpointed: Mark,
    /// The number of a flush that is known to be synced. A log that ends before it is damaged.
    pub(crate) durable: u64,
    /// A bit for each extension that a reader must know.
    features: u64,
    /// The number of the last checkpoint.
    pub(crate) checkpoint: u64,
    /// The length of the state files up to the end of the last checkpoint.
    pub(crate) state_bytes: u64,
    /// Flushes up to this epoch are in format 1.
    pub(crate) format1_epoch: u64,
    /// A scrub is unfinished, so the next start must scrub again.
    pub(crate) needs_scrub: bool,
    encryption: Option<Encryption>,
    #[serde(skip)]
    encryptor: Option<Arc<Encryptor>>,
    /// The copy (0 or 1) to overwrite first. It is never the newer of the two.
    #[serde(skip)]
    older: u64,
    /// Problems that were found while reading the root, for the operator.
    #[serde(skip)]
    pub(crate) findings: Vec<String>,
}

/// Runs one blocking file operation. The error includes the file's name.
pub(crate) fn run(files: &mut dyn Files, file: FileName, action: Action) -> Result<Vec<u8>, String> {
    files.run(file, action).map_err(|failure| format!("{file}: {failure}"))
}

impl Root {
    #[doc(hidden)]
    pub fn volume(&self) -> u16 {
        self.volume
    }

    /// The id under which this store takes part in a cluster.
    pub fn node_id(&self) -> crate::base::node::NodeId {
        crate::base::node::NodeId(frame::seed(self.store, u64::MAX, 0))
    }

    /// The checksum salt for this volume's files of one kind.
    pub(crate) fn salt(&self, kind: FileKind) -> u64 {
        frame::seed(self.store, self.volume.into(), kind as u64)
    }

    /// In an encrypted volume: the last checkpoint that is not encrypted. Otherwise 0.
    pub(crate) fn plain_checkpoint(&self) -> u64 {
        self.encryption.as_ref().map_or(0, |encryption| encryption.plain_checkpoint)
    }

    /// The encryptor for the state, segment or index file with this number, if that file is encrypted.
    pub(crate) fn file_encryptor(&self, number: u64) -> Option<&Arc<Encryptor>> {
        self.encryptor.as_ref().filter(|_| number > self.plain_checkpoint())
    }

    /// The encryptor for the flushes of this epoch, if they are encrypted.
    pub(crate) fn log_encryptor(&self, epoch: u64) -> Option<&Encryptor> {
        self.encryption
            .as_ref()
            .filter(|encryption| epoch > encryption.plain_epoch)
            .and(self.encryptor.as_deref())
    }

    /// Completes a frame for the file with this number, and encrypts it if that file is encrypted.
    pub(crate) fn seal(&self, number: u64, frame: &mut Vec<u8>, seed: u64) {
        if let Some(encryptor) = self.file_encryptor(number) {
            encryptor.encrypt(frame, frame::HEAD_BYTES, seed, &[]);
        }
        frame::seal(frame, seed);
    }

    /// Decrypts bytes from the file with this number, if that file is encrypted. Returns `None` if they fail
    /// authentication.
    pub(crate) fn decrypt<'a>(&self, number: u64, seed: u64, bytes: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        match self.file_encryptor(number) {
            Some(encryptor) => encryptor.decrypt(bytes, seed, &[]).map(Cow::Owned),
            None => Some(bytes.into()),
        }
    }

    /// Unwraps the data key of an encrypted volume. With `adopts_key`, the volume switches to the current
    /// key, or starts to be encrypted, once this root is committed.
    fn unlock(&mut self, keyring: Option<&Keyring>, adopts_key: bool) -> Result<(), String> {
        if let Some(keyring) = keyring.filter(|_| adopts_key && self.encryption.is_none()) {
            self.encryption =
                Some(keyring.create(self.volume, Encryption::after(self.epoch, self.checkpoint)));
            self.features |= ENCRYPTED;
            self.needs_scrub = self.epoch > 0;
        }
        let Some(stored) = &mut self.encryption else { return Ok(()) };
        let keyring = keyring.ok_or("the store is encrypted and no key was given; nothing was changed")?;
        let encryptor = keyring.unlock(self.volume, stored, adopts_key).ok_or(
            "wrong encryption key; nothing was changed. To rotate, give the old key as the previous key",
        )?;
        self.encryptor = Some(Arc::new(encryptor));
        Ok(())
    }

    /// The operation that writes and syncs copy 0 or 1.
    pub(crate) fn write(&self, copy: u64) -> (FileName, Action) {
        let content = frame::encode(self);
        let mut bytes = [&frame::head(self.volume.into(), &content)[..], &content].concat();
        assert!(bytes.len() <= BLOCK_BYTES, "a log has few files");
        bytes.resize(BLOCK_BYTES, 0);
        (FileKind::Root.named(self.volume, copy), Action::Write { offset: 0, bytes, sync: true })
    }

    /// Writes and syncs both copies with blocking calls.
    pub(crate) fn commit(&mut self, files: &mut dyn Files) -> Result<(), String> {
        self.generation += 1;
        let listed = list(files)?;
        let exists = |file: FileName| listed.iter().any(|&(name, _)| name == file);
        let newer = FileKind::Root.named(self.volume, 1 - self.older);
        if exists(newer) {
            // A process that was killed may have left this copy unsynced in the page cache.
            run(files, newer, Action::Sync)?;
        }
        for (file, write) in [self.write(self.older), self.write(1 - self.older)] {
            if !exists(file) {
                run(files, file, Action::Create)?;
            }
            run(files, file, write)?;
            run(files, file, Action::SyncDirectory)?;
        }
        Ok(())
    }

    pub(crate) fn has_named_rows(&self) -> bool {
        self.features & NAMED_ROWS != 0
    }

    /// Makes versions before 0.4.0 refuse the volume.
    pub(crate) fn require_named_rows(&mut self) {
        self.features |= NAMED_ROWS;
    }

    /// Whether the last checkpoint was written in format 1.
    pub(crate) fn has_format1_state(&self) -> bool {
        self.state > 0 && self.state_bytes == 0
    }

    /// Returns `None` if the root does not decode, or has an unknown format or feature.
    fn decode(content: &[u8]) -> Option<Root> {
        // Roots of earlier versions lack up to six fields, which these zeros supply.
        let root: Root = postcard::from_bytes(&[content, &[0; 6]].concat()).ok()?;
        match (root.format, root.features) {
            (1, 0) => {
                Some(Root { format: FORMAT, checkpoint: root.state, format1_epoch: root.epoch, ..root })
            }
            (FORMAT, features) if features & !(ENCRYPTED | NAMED_ROWS) == 0 => Some(root),
            _ => None,
        }
    }

    /// Returns the newer of the readable copies, or `None` if neither is readable.
    fn read(files: &mut dyn Files, volume: u16) -> Result<Option<Root>, String> {
        let mut copies = Vec::new();
        for copy in 0..2 {
            let file = FileKind::Root.named(volume, copy);
            let bytes = files.run(file, Action::Read { offset: 0, bytes: BLOCK_BYTES }).unwrap_or_default();
            let Some(content) = frame::read(volume.into(), &bytes) else { continue };
            let root = Root::decode(content)
                .ok_or_else(|| format!("{file} was written by another version of ringbolt"))?;
            copies.push(Root { older: 1 - copy, ..root });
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

/// The name and length of each file in the store.
pub(crate) fn list(files: &mut dyn Files) -> Result<Vec<(FileName, u64)>, String> {
    files.list().map_err(|failure| format!("listing the directory: {failure}"))
}

/// Reads the roots of a store, and adds volumes if it has fewer volumes than `shards`. `random` becomes the
/// secret of a new store.
pub fn open(files: &mut dyn Files, shards: u16, random: u64) -> Result<Vec<Root>, String> {
    open_with_keys(files, shards, random, None)
}

/// Like [`open`], for a store that is encrypted or should become encrypted. The keys come with 32 bytes from
/// a secure random source, which must be new for each call. With 0 shards, as for a check or a repair, each
/// volume keeps the key that it has.
pub fn open_with_keys(
    files: &mut dyn Files,
    shards: u16,
    random: u64,
    keys: Option<(&Keys, [u8; 32])>,
) -> Result<Vec<Root>, String> {
    let listed = list(files)?;
    let mut found = std::collections::BTreeMap::new();
    for &(FileName { volume, .. }, _) in listed.iter().filter(|(name, _)| name.kind == FileKind::Root) {
        if let Some(root) = Root::read(files, volume)? {
            found.insert(volume, root);
        }
    }
    let used = listed
        .iter()
        .filter(|(name, _)| name.kind != FileKind::Root)
        .map(|(name, _)| name.volume.saturating_add(1));
    let known = used.chain(found.values().map(|root| root.volumes)).max().unwrap_or(0);
    let store = found.values().next().map_or(random, |root| root.store);
    let volumes = known.max(shards);
    let keyring = keys.map(|(keys, entropy)| Keyring::new(keys, store, entropy));
    let root_of = |volume| {
        let mut root = match found.remove(&volume) {
            Some(root) if root.store != store => {
                return Err(format!("volume {volume} belongs to another store"));
            }
            Some(root) if volume < known => root,
            None if volume < known => return Err(format!("neither root of volume {volume} can be read")),
            unfinished => {
                // A new root is written before any root counts it in `volumes`, so an interrupted start does
                // not look like a lost volume.
                let mut root =
                    unfinished.unwrap_or(Root { format: FORMAT, store, volume, ..Root::default() });
                root.commit(files)?;
                root
            }
        };
        root.unlock(keyring.as_ref(), shards > 0)?;
        Ok(Root { volumes, ..root })
    };
    (0..volumes).map(root_of).collect()
}
