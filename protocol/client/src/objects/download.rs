//! Reads an object's chunks in order, and checks them against its record.

use super::store::Store;
use super::types::{Info, Link, format_digest};
use crate::error::{Error, Result};
use crate::streams::{DeliverPolicy, Reader};
use bytes::Bytes;
use sha2::{Digest, Sha256};

/// A link's target can later become a link itself, so links can form a cycle.
const LINKS_MAX: usize = 8;

/// An object that is being read. It continues across reconnects and elections.
pub struct Download {
    info: Info,
    /// Present while chunks remain.
    reader: Option<Reader>,
    chunks: u64,
    size: u64,
    hash: Sha256,
}

impl Store {
    /// The data of an object, or `None` if it is absent or deleted.
    pub async fn get(&self, name: &str) -> Result<Option<Bytes>> {
        let Some(mut download) = self.download(name).await? else { return Ok(None) };
        let mut data = Vec::new();
        while let Some(chunk) = download.next_chunk().await? {
            data.extend_from_slice(&chunk);
        }
        Ok(Some(data.into()))
    }

    /// Like `get`, without holding the whole object in memory. Both follow links.
    pub async fn download(&self, name: &str) -> Result<Option<Download>> {
        let Some((store, info)) = Box::pin(self.resolve(name)).await? else { return Ok(None) };
        let mut reader = None;
        if info.chunks > 0 {
            let subject = store.chunk_subject(&info.nuid)?;
            reader =
                Some(Box::pin(store.streams.read(&store.stream, Some(&subject), DeliverPolicy::All)).await?);
        }
        Ok(Some(Download { info, reader, chunks: 0, size: 0, hash: Sha256::new() }))
    }

    async fn resolve(&self, name: &str) -> Result<Option<(Store, Info)>> {
        let mut target = Link { bucket: self.bucket.clone(), name: name.into() };
        for _ in 0..=LINKS_MAX {
            let store = Store::new(&self.streams, &target.bucket)?;
            let Some(info) = store.info(&target.name).await? else { return Ok(None) };
            let Some(link) = info.options.link else { return Ok(Some((store, info))) };
            if link.name.is_empty() {
                return Err(Error::Invalid(format!("{name:?} links to the whole store {:?}", link.bucket)));
            }
            target = link;
        }
        Err(Error::Invalid(format!("object {name:?} leads through more than {LINKS_MAX} links")))
    }
}

impl Download {
    /// The record of the object. For a link, it is that of the target.
    pub fn info(&self) -> &Info {
        &self.info
    }

    /// The next chunk, or `None` at the end. If the size or the digest is wrong, [`Error::Protocol`] takes
    /// the place of the last chunk. Cancelling this future loses nothing.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        let chunk = match &mut self.reader {
            Some(reader) => reader.next_stored().await?.map(|stored| stored.message.payload),
            None => None,
        };
        if let Some(chunk) = &chunk {
            self.chunks += 1;
            self.size += chunk.len() as u64;
            self.hash.update(chunk);
        }
        if chunk.is_none() || self.chunks == self.info.chunks || self.size > self.info.size {
            self.reader = None;
            self.verify()?;
        }
        Ok(chunk)
    }

    fn verify(&self) -> Result<()> {
        let Info { name, size, digest, .. } = &self.info;
        if self.size != *size {
            return Err(Error::Protocol(format!(
                "object {name:?} has {} bytes instead of {size}: it is damaged, or was replaced or removed \
                 while it was read",
                self.size
            )));
        }
        // Clients differ in whether they pad Base64.
        let found = format_digest(&self.hash);
        if found.trim_end_matches('=') != digest.trim_end_matches('=') {
            return Err(Error::Protocol(format!(
                "object {name:?} is damaged: its digest is {found:?} instead of {digest:?}"
            )));
        }
        Ok(())
    }
}
