//! A shard's listeners, and which of them have an accept armed.

use crate::io::platform::Ring;
use crate::io::transport::connection::{Connection, ListenerSpec};
use std::io;

pub struct Listeners {
    specs: Vec<ListenerSpec>,
    /// By listener number. Empty once the listeners are closed.
    armed: Vec<bool>,
}

impl Listeners {
    pub fn new(specs: Vec<ListenerSpec>) -> Listeners {
        Listeners { armed: vec![false; specs.len()], specs }
    }

    pub fn spec(&self, number: u32) -> &ListenerSpec {
        &self.specs[number as usize]
    }

    /// The listener that accepted a connection.
    pub fn of(&self, connection: &Connection) -> &ListenerSpec {
        self.spec(connection.listener.expect("attached connections skip admission").into())
    }

    pub fn are_open(&self) -> bool {
        !self.armed.is_empty()
    }

    pub fn set_armed(&mut self, number: u32, is_armed: bool) {
        if let Some(armed) = self.armed.get_mut(number as usize) {
            *armed = is_armed;
        }
    }

    /// Arms an accept on every listener that has none.
    pub fn arm(&mut self, ring: &mut impl Ring) -> io::Result<()> {
        for (number, armed) in (0..).zip(&mut self.armed).filter(|(_, armed)| !**armed) {
            ring.accept(number)?;
            *armed = true;
        }
        Ok(())
    }

    pub fn close(&mut self, ring: &mut impl Ring) -> io::Result<()> {
        (0..std::mem::take(&mut self.armed).len() as u32).try_for_each(|number| ring.close_listener(number))
    }
}
