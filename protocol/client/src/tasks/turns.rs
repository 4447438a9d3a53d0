//! Keeps the concurrent requests of a job in order. A repeated request would otherwise fall behind later
//! ones, which permutes the children or brings back an older checkpoint.
//!
//! A request waits until all earlier ones have ended. Only a child may follow the child before it at once,
//! because the server then checks their order.

use super::crew::{change, until};
use crate::client::{Client, lock};
use crate::error::Result;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// Of the children that are under way together.
const BATCH_COUNT_MAX: usize = 256;
const BATCH_BYTES_MAX: usize = 1 << 20;

/// In the order of their arrival.
#[derive(Default)]
pub struct Turns(Mutex<VecDeque<Arc<Mutex<Caller>>>>);

#[derive(Default)]
struct Caller {
    is_first: bool,
    /// That of the caller before.
    batch: Option<Batch>,
    /// Its own, for a caller that has yet to arrive.
    offered: Option<Batch>,
}

/// Children that were sent without waiting for each other.
#[derive(Default)]
pub struct Batch {
    /// The encoded id of the last.
    pub last: Option<String>,
    count: usize,
    bytes: usize,
}

/// Dropping this lets the next caller go on.
pub struct Turn<'a> {
    turns: &'a Turns,
    client: &'a Client,
    caller: Arc<Mutex<Caller>>,
}

impl Batch {
    pub fn with(&self, token: &str, bytes: usize) -> Batch {
        Batch { last: Some(token.to_owned()), count: self.count + 1, bytes: self.bytes + bytes }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.count < BATCH_COUNT_MAX && self.bytes + bytes <= BATCH_BYTES_MAX
    }
}

impl Turns {
    pub async fn take<'a>(&'a self, client: &'a Client) -> Result<Turn<'a>> {
        let turn = self.join(client);
        turn.until_first().await?;
        Ok(turn)
    }

    pub fn join<'a>(&'a self, client: &'a Client) -> Turn<'a> {
        let mut callers = lock(&self.0);
        let batch = callers.back().and_then(|last| lock(last).offered.take());
        let caller = Arc::new(Mutex::new(Caller { is_first: callers.is_empty(), batch, offered: None }));
        callers.push_back(caller.clone());
        Turn { turns: self, client, caller }
    }
}

impl Turn<'_> {
    pub async fn until_first(&self) -> Result<()> {
        until(self.client, &self.caller, |caller| caller.is_first.then_some(())).await
    }

    /// Waits until a child of this size can join a batch, or begin an empty one.
    pub async fn find_batch(&self, bytes: usize) -> Result<Batch> {
        let find = |caller: &mut Caller| match caller.is_first {
            true => Some(Batch::default()),
            false => caller.batch.take().filter(|batch| batch.has_room(bytes)),
        };
        until(self.client, &self.caller, find).await
    }

    /// Lets the next caller join the batch.
    pub fn offer(&self, batch: Batch) {
        let callers = lock(&self.turns.0);
        let Some(next) = callers.get(self.position(&callers) + 1).cloned() else {
            lock(&self.caller).offered = Some(batch);
            return;
        };
        drop(callers);
        change(self.client, &next, |next| next.batch = Some(batch));
    }

    fn position(&self, callers: &VecDeque<Arc<Mutex<Caller>>>) -> usize {
        let position = callers.iter().position(|other| Arc::ptr_eq(other, &self.caller));
        position.expect("a turn is listed until it is dropped")
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut callers = lock(&self.turns.0);
        let position = self.position(&callers);
        callers.remove(position);
        let next = callers.front().cloned();
        drop(callers);
        if let Some(next) = next {
            change(self.client, &next, |next| next.is_first = true);
        }
    }
}
