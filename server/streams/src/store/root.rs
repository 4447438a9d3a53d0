//! The root of a volume: one block, in two files, and all that is ever overwritten with something else while
//! it counts. Nothing relies on a new root before both copies are synced, so either may be lost.

use super::disk::{Action, BLOCK_BYTES, FileKind, FileName, Files};
use super::flush::Mark;
use super::frame;
use serde::{Deserialize, Serialize};

/// Of all files, and of the rules by which commands are applied.
const FORMAT: u32 = 2;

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
    /// A bit for each extension that a reader must know, such as compression. None is defined.
    features: u64,
    /// The number of the last checkpoint, and the length of the state up to its end.
    pub(crate) checkpoint: u64,
    pub(crate) state_bytes: u64,
    /// Flushes up to this epoch are in format 1.
    pub(crate) format1_epoch: u64,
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
    pub fn node_id(&self) -> crate::node::NodeId {
        crate::node::NodeId(frame::seed(self.store, u64::MAX, 0))
    }

    pub(crate) fn salt(&self, kind: FileKind) -> u64 {
        frame::seed(self.store, self.volume.into(), kind as u64)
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
        // A format 1 root lacks the last four fields, which these zeros supply.
        let root: Root = postcard::from_bytes(&[content, &[0; 4]].concat()).ok()?;
        match (root.format, root.features) {
            (1, 0) => {
                Some(Root { format: FORMAT, checkpoint: root.state, format1_epoch: root.epoch, ..root })
            }
            (FORMAT, 0) => Some(root),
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
    let root_of = |volume| {
        let root = match found.remove(&volume) {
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
        Ok(Root { volumes, ..root })
    };
    (0..volumes).map(root_of).collect()
}
