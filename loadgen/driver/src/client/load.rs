//! What a workload is to its client.

use super::answers::{REFUSED, unexpected};
use super::session::Session;
use crate::dialect::Message;
use crate::transport::printable;

/// Something that asks, and checks what it gets. It keeps no clock, socket or schedule of its own, so the
/// same loop can warm it up, measure it and wait for its last answers. An error ends that loop.
pub trait Load {
    /// Sends what is due and what its window allows.
    fn ask(&mut self, _session: &mut Session) -> Result<(), String> {
        Ok(())
    }

    /// The session has selected the connection on which the message came. In a drill, an error only becomes
    /// [`Session::wrong_answer`], because a queue without a leader gives wrong answers for a while.
    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String>;

    /// The server has refused an operation of the selected connection, which stays open.
    fn refused(&mut self, words: &str, _session: &mut Session) -> Result<(), String> {
        Err(format!("{REFUSED}{}", printable(words)))
    }

    /// Something has happened to the selected connection.
    fn notice(&mut self, _change: Change<'_>, _session: &mut Session) {}

    /// Nothing is owed to it.
    fn settled(&self) -> bool;

    /// It has sent its last request.
    fn is_exhausted(&self) -> bool {
        false
    }

    /// Called in every turn, also after the last request, for what the passing of time decides. Returns when
    /// work of its own will be done, until which the server's silence is no fault.
    fn tend(&mut self, _session: &mut Session) -> Result<Option<u64>, String> {
        Ok(None)
    }

    /// When its oldest unanswered request was sent, if later answers may overtake it.
    fn waits_since(&self) -> Option<u64> {
        None
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// It has a new socket. What the load writes now follows the login and the subscriptions.
    Connected,
    /// The server has confirmed those, so many nanoseconds after the connect began.
    Admitted { after: u64 },
    /// The server has handled the messages before a [`Session::barrier`].
    Confirmed { messages: u64, due: u64 },
    /// It is gone, and the run goes on without it or moves it to another node.
    Lost { after: u64, reason: &'a str },
    /// In a drill, [`Load::hear`] has failed.
    WrongAnswer,
}

/// The load of a client that expects no message.
impl Load for () {
    fn hear(&mut self, message: &Message<'_>, _: &mut Session) -> Result<(), String> {
        Err(unexpected("no message", message))
    }

    fn settled(&self) -> bool {
        true
    }
}

/// Passes on messages, and is settled once its function has returned true so many times.
pub struct Listener<F> {
    handle: F,
    left: usize,
}

impl<F: FnMut(&Message<'_>, &mut Session) -> Result<bool, String>> Listener<F> {
    pub fn new(count: usize, handle: F) -> Listener<F> {
        Listener { handle, left: count }
    }
}

impl<F: FnMut(&Message<'_>, &mut Session) -> Result<bool, String>> Load for Listener<F> {
    fn hear(&mut self, message: &Message<'_>, session: &mut Session) -> Result<(), String> {
        (self.handle)(message, session).map(|counts| self.left = self.left.saturating_sub(counts.into()))
    }

    fn settled(&self) -> bool {
        self.left == 0
    }
}
