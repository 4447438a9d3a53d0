//! The connection of `streams backup` and `streams restore`. After one HTTP request it carries stream
//! requests and their answers, each behind a 32-bit length.
//!
//! Only the local socket offers it: its callers can read the store's files anyway, and token holders cannot.

use super::authorization::Caller;
use super::connection::HttpConnection;
use super::shard_queries::await_reply;
use super::state::{AdminState, Response, TEXT};
use crate::io::channels::commands::ShardQuery;
use ringbolt_streams::backup::{BATCH_BYTES_MAX, FileKey};
use serde_bytes::ByteBuf;
use std::cell::{RefCell, RefMut};
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;
use tokio::time::timeout;

pub const BACKUP_PATH: &str = "/streams/backup";
pub const RESTORE_PATH: &str = "/streams/restore";
const EXCHANGE_TIME_MAX: Duration = Duration::from_secs(60);
/// A busy disk can take longer than one wait for a shard.
const WAITS_MAX: usize = 5;

pub(super) fn is_path(path: &str) -> bool {
    [BACKUP_PATH, RESTORE_PATH].contains(&path)
}

/// Allows one session at a time, so that a restore never discards the streams of another.
#[derive(Default)]
pub(super) struct Sessions(RefCell<()>);

impl Sessions {
    /// After status 200, call [`Sessions::open`] without yielding.
    pub fn admit(&self, state: &AdminState, caller: Caller) -> Response {
        let (status, text) = if caller != Caller::Administrator {
            (403, "run the command on the server's host as root or as the server's user\n")
        } else if state.info.streams.is_none() {
            (400, "the server has no streams: set streams_directory\n")
        } else if !state.ready.load(Ordering::Relaxed) {
            (503, "the server is not ready\n")
        } else if self.open().is_none() {
            (503, "another backup or restore is running\n")
        } else {
            (200, "")
        };
        (status, TEXT, text.to_owned())
    }

    pub fn open(&self) -> Option<Session<'_>> {
        self.0.try_borrow_mut().ok().map(|lock| Session { _lock: lock })
    }
}

pub(super) struct Session<'a> {
    _lock: RefMut<'a, ()>,
}

impl Session<'_> {
    pub async fn serve(self, connection: &mut HttpConnection, state: &AdminState) {
        while let Ok(Some(())) = timeout(EXCHANGE_TIME_MAX, exchange(connection, state)).await {}
    }
}

async fn exchange(connection: &mut HttpConnection, state: &AdminState) -> Option<()> {
    let mut length = [0; 4];
    connection.read_plain(&mut length).await.ok()?;
    let length = Some(u32::from_le_bytes(length) as usize).filter(|&length| length <= BATCH_BYTES_MAX)?;
    let mut request = vec![0; length];
    connection.read_plain(&mut request).await.ok()?;
    let (account, subject, payload): (_, String, ByteBuf) = postcard::from_bytes(&request).ok()?;
    drop(request);
    let keys = state.info.streams.as_ref()?.keys.as_ref();
    if let Some(answer) = FileKey::answer(&subject, &payload, keys) {
        return send(connection, &answer).await;
    }
    let ((answer, answers), payload) = (mpsc::channel(), payload.into_vec());
    state.query_sender.as_ref()?.query(0, ShardQuery::Streams { account, subject, payload, answer });
    for _ in 0..WAITS_MAX {
        if let Some(answer) = await_reply(&answers).await {
            return send(connection, &answer).await;
        }
    }
    None
}

async fn send(connection: &mut HttpConnection, answer: &[u8]) -> Option<()> {
    connection.write(&(answer.len() as u32).to_le_bytes(), false).await.ok()?;
    connection.write(answer, false).await.ok()
}
