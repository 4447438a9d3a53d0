//! What the stream of MQTT state does beyond others: it takes whole batches, and keeps the consumers of
//! sessions. See [`crate::base::mqtt_protocol`].

use super::state::Stream;
use super::waiters::{Committer, Waiter};
use crate::base::error::{Error, Result};
use crate::base::mqtt_protocol::{KEEPER, QUEUED_MAX, RECORDS, STREAM};
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message};

impl Stream {
    pub fn is_mqtt(&self) -> bool {
        self.machine.config.name == STREAM
    }

    pub(super) fn publish_packed(
        &mut self,
        input: &Input<'_>,
        admitted: Result<Message<'_>>,
        turn: &mut Turn<'_>,
    ) {
        let reply = self.reply_to(input);
        // Without that consumer, the stream would acknowledge a record and drop it.
        let has_keeper =
            Error::new(10014, "consumer not found").when(self.machine.consumers.find(KEEPER).is_none());
        match admitted.and(has_keeper) {
            Ok(()) => {
                let waiter = Waiter::Committer(Box::new(Committer { reply, id: String::new(), count: 0 }));
                turn.budget.charge_bytes(input.payload.len());
                self.log.propose(turn.clock.unix, &Command::Batch(input.payload.into()), waiter);
            }
            Err(error) => self.confirm(&reply, 0, &Err(error), turn),
        }
    }

    /// Whether a consumer stays although it has been inactive for its threshold.
    pub(super) fn keeps_mqtt_consumer(&self, key: usize, turn: &mut Turn<'_>) -> bool {
        let consumer = &self.machine.consumers.all[key];
        let Some(queued_max) = consumer.config.metadata.get(QUEUED_MAX).filter(|_| self.is_mqtt()) else {
            return false;
        };
        let Some(subjects) = self.machine.messages.subjects.sorted() else { return true };
        let name = &consumer.config.name;
        turn.budget.charge(16);
        let has_record = subjects.starting_with(&format!("{RECORDS}{name}")).next().is_some();
        let queued = consumer.backlog.count() + consumer.progress.pending.len() as u64;
        let is_over = queued_max.parse().is_ok_and(|most| queued > most);
        if has_record && is_over {
            let account = self.account();
            turn.host.log(
                true,
                format_args!("the MQTT queue {name} of account {account:?} has more than {queued_max} messages and is deleted: see mqtt_queued_max"),
            );
        }
        has_record && !is_over
    }
}
