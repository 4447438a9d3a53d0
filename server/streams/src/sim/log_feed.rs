//! Feeds log records straight to a stream, without Raft, so that tests can replay one stream's log in
//! another. The server's followers are in `stream/replica/`.

use crate::context::host::StreamId;
use crate::engine::Streams;
use crate::machine::command::{self, Command};
use crate::machine::state::Machine;
use crate::store::flush::Record;
use crate::store::replica::Replica;
use crate::stream::log::Log;
use crate::stream::state::Stream;

/// Appends a record to a stream's log. The first entry creates the stream. Returns whether the record was
/// accepted; it is durable after the next flush.
pub fn feed_record(streams: &mut Streams, id: StreamId, record: Record<'_>) -> bool {
    streams.due = Some(0);
    let engine = &mut streams.engine;
    let settings = &streams.common.settings;
    if engine.volumes.get(&id.volume).is_none_or(|volume| volume.check_accepts_messages().is_err()) {
        return false;
    }
    if !engine.streams.contains_key(&id)
        && let Record::Entry { term: 1.., index: 1, commands } = record
        && command::are_valid(commands)
        && let Some(((_, Command::Create(birth, config)), _)) = command::try_read(commands)
    {
        let machine = Machine::new(birth, config, settings.sizes.chunk_bytes);
        let mut stream = Stream::new(id, machine, settings.sizes, &settings.domain);
        stream.log.follow(Replica::default());
        engine.add(stream);
    }
    engine.update_and_wake(id, |stream| append(&mut stream.log, record)) == Some(true)
}

/// Returns false, and changes nothing, if the record is malformed, leaves a gap or undoes a commit.
fn append(log: &mut Log, record: Record<'_>) -> bool {
    let last = log.last_index();
    let commit = log.hard_state().commit.max(log.applied_index());
    if !log.is_replicated() {
        return false;
    }
    match record {
        Record::HardState(new)
            if new.term >= log.hard_state().term && (commit..=last).contains(&new.commit) =>
        {
            log.set_hard_state(new);
            log.flush_commit();
        }
        Record::Entry { term: term @ 1.., index, commands }
            if (commit + 1..=last + 1).contains(&index) && command::are_valid(commands) =>
        {
            log.put(term, index, &commands.to_vec().into());
        }
        _ => return false,
    }
    true
}
