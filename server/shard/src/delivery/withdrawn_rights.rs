//! Refuses the late answers to task requests that their user may no longer send.
//!
//! A wait is checked when it arrives, and may then stay open for days on another server. Its answer names the
//! capability, so the client's own shard can check it again.

use crate::auth::Permissions;
use crate::budget::steps::steps_of_rules;
use crate::event::turn::Turn;
use crate::message::{Message, parsed_prefix};
use ringbolt_protocol::headers;
use ringbolt_streams::task_protocol::CAPABILITY;
use std::rc::Rc;

/// A connection remembers its first permissions and the latest ones, up to this many.
const EARLIER_MAX: usize = 8;

/// The permissions of a connection that has lost some since its first message.
#[derive(Debug, Default)]
pub struct WithdrawnRights {
    earlier: Vec<Rc<Permissions>>,
    pub current: Rc<Permissions>,
}

impl WithdrawnRights {
    pub fn remember(&mut self, earlier: Rc<Permissions>) {
        if self.earlier.len() == EARLIER_MAX {
            self.earlier.remove(1);
        }
        self.earlier.push(earlier);
    }

    /// An answer that the user could never ask for passes, because another service has sent it.
    #[cold]
    pub fn refuses(&self, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let block = parsed_prefix(message.publication.parts().0);
        let mut permits = |rights: &Rc<Permissions>| {
            turn.charge(8 * steps_of_rules(rights.publish.count(), 0));
            rights.may_have_task_answer(block)
        };
        message.publication.reply.is_none()
            && headers::find(block, CAPABILITY).is_some()
            && !permits(&self.current)
            && self.earlier.iter().any(permits)
    }
}
