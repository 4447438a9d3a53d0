//! The follower's side of replication: a stream that is fed only by its leader's log.

use super::state::Engine;
use crate::host::StreamId;
use crate::machine::command::{self, Command};
use crate::machine::state::Machine;
use crate::settings::Settings;
use crate::store::flush::Record;
use crate::store::replica::Replica;
use crate::stream::state::Stream;

impl Engine {
    /// Appends a record to a follower's log. The first entry creates the follower. Returns whether the record
    /// was accepted; it is durable after the next flush.
    pub fn replicate(&mut self, id: StreamId, record: Record<'_>, settings: &Settings) -> bool {
        if self.volumes.get(&id.volume).is_none_or(|volume| volume.takes_messages().is_err()) {
            return false;
        }
        if !self.streams.contains_key(&id)
            && let Record::Entry { term: 1.., index: 1, commands } = record
            && command::are_valid(commands)
            && let Some(((_, Command::Create(birth, config)), _)) = command::try_read(commands)
        {
            let machine = Machine::new(birth, config, settings.sizes.chunk_bytes);
            let mut stream = Stream::new(id, machine, settings.sizes, &settings.domain);
            stream.log.follow(Replica::default());
            self.add(stream);
        }
        self.rouse(id, |stream| stream.log.append(record)) == Some(true)
    }
}
