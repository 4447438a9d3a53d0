//! What a workload of streams or tasks is to its client.

use super::session::Session;
use crate::dialect::nats::Delivery;

/// Something that asks, and checks what it gets. It keeps no clock, socket or schedule of its own, so the
/// same loop can warm it up, measure it and wait for its last answers. An error ends that loop.
pub trait Load {
    /// Sends what is due and what its window allows.
    fn ask(&mut self, session: &mut Session) -> Result<(), String>;

    /// The session has selected the connection on which the message came.
    fn hear(&mut self, message: &Delivery<'_>, session: &mut Session) -> Result<(), String>;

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

    /// In a drill, the selected connection has moved to another node, which knows nothing of it.
    fn rejoin(&mut self, _session: &mut Session) -> Result<(), String> {
        Err("this workload cannot move to another node".to_owned())
    }
}
