//! Makes the concurrent requests of a job one at a time. A repeated request would otherwise fall behind later
//! ones, which permutes the children or brings back an older checkpoint.

use super::crew::{change, until};
use crate::client::{Client, lock};
use crate::error::Result;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

/// A flag for each caller, in the order of their arrival. Only the first is set.
#[derive(Default)]
pub struct Turns(Mutex<VecDeque<Arc<Mutex<bool>>>>);

/// Dropping this lets the next caller go on.
pub struct Turn<'a> {
    turns: &'a Turns,
    client: &'a Client,
    is_due: Arc<Mutex<bool>>,
}

impl Turns {
    pub async fn take<'a>(&'a self, client: &'a Client) -> Result<Turn<'a>> {
        let turn = Turn { turns: self, client, is_due: self.join() };
        until(client, &turn.is_due, |is_due| is_due.then_some(())).await?;
        Ok(turn)
    }

    fn join(&self) -> Arc<Mutex<bool>> {
        let mut callers = lock(&self.0);
        let is_due = Arc::new(Mutex::new(callers.is_empty()));
        callers.push_back(is_due.clone());
        is_due
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut callers = lock(&self.turns.0);
        let position = callers.iter().position(|other| Arc::ptr_eq(other, &self.is_due));
        callers.remove(position.expect("a turn is listed until it is dropped"));
        let next = callers.front().cloned();
        drop(callers);
        if let Some(next) = next {
            change(self.client, &next, |is_due| *is_due = true);
        }
    }
}
