//! Applies the records of the log to the recovered streams.

use super::context::{Mode, Recovered, Recovery};
use crate::base::budget::Budget;
use crate::machine::command::{self, Command};
use crate::machine::state::Machine;
use crate::store::flush::{Mark, Record};

impl Recovery<'_> {
    pub(super) fn replay(&mut self, stream: u64, record: Record<'_>, mark: Mark) {
        if let Record::Entry { index: 1, commands, .. } = record
            && let Some(((_, Command::Create(birth, config)), _)) = command::try_read(commands)
        {
            self.made
                .machines
                .entry(stream)
                .or_insert_with(|| Machine::new(birth, config, self.sizes.chunk_bytes).on_disk());
        }
        // An unknown stream was deleted before the checkpoint saved it.
        let Some(machine) = self.made.machines.get(&stream).filter(|machine| !machine.is_broken) else {
            return;
        };
        let applied = (machine.counters.index, machine.counters.last);
        match record {
            Record::Witness { index, last } => {
                if index >= applied.0 && (index, last) != applied {
                    self.skip_lost_entries(stream, index, last);
                }
            }
            Record::Entry { term: 0, index, commands } if !self.made.replicas.contains_key(&stream) => {
                if index == applied.0 + 1
                    || index > applied.0 && self.skip_lost_entries(stream, index - 1, applied.1)
                {
                    self.apply_entry(stream, commands, mark);
                }
            }
            Record::Entry { .. } | Record::HardState(_) => self.replay_replicated(stream, record, mark),
        }
    }

    /// Reports missing entries. A repair continues after them; the result says whether this is one.
    fn skip_lost_entries(&mut self, stream: u64, index: u64, expected: u64) -> bool {
        let (is_repair, is_reported) = (self.mode == Mode::Repair, self.made.is_damaged());
        let Machine { config, counters, .. } =
            self.made.machines.get_mut(&stream).expect("the stream exists");
        let (name, last) = (&config.name, counters.last);
        let finding =
            format!("stream {name:?} has lost writes: its last sequence is {last}, expected {expected}");
        if is_repair {
            counters.lost.extend((last < expected).then_some(last + 1..expected + 1));
            (counters.index, counters.last) = (index, last.max(expected));
        }
        if is_repair || !is_reported {
            self.damage(finding);
        }
        is_repair
    }

    fn replay_replicated(&mut self, stream: u64, record: Record<'_>, mark: Mark) {
        let (machine, replica) =
            (&self.made.machines[&stream], self.made.replicas.entry(stream).or_default());
        self.made.store.changed_since = Some(0);
        match record {
            _ if !mark.is_after(replica.reflects) => return,
            Record::HardState(hard_state) => replica.hard_state = hard_state,
            Record::Entry { term, index, commands } if index > machine.counters.index => {
                let position = (index - machine.counters.index - 1) as usize;
                if position > replica.tail.len() {
                    return self
                        .damage(format!("the replica of stream {:?} has lost entries", machine.config.name));
                }
                replica.tail.truncate(position);
                replica.tail.push_back((term, commands.to_vec().into()));
            }
            Record::Entry { .. } | Record::Witness { .. } => {}
        }
        self.apply_committed(stream, mark);
    }

    /// A local entry, which has term 0, commits itself and all entries before it.
    pub(super) fn apply_committed(&mut self, stream: u64, mark: Mark) {
        while let Some(replica) = self.made.replicas.get_mut(&stream)
            && (self.made.machines[&stream].counters.index < replica.hard_state.commit
                || replica.tail.iter().any(|entry| entry.0 == 0))
            && let Some((term, commands)) = replica.tail.pop_front()
        {
            replica.applied_term = term;
            self.apply_entry(stream, &commands, mark);
        }
    }

    fn apply_entry(&mut self, stream: u64, mut commands: &[u8], mark: Mark) {
        while !commands.is_empty() {
            let ((time, command), rest) = if mark.epoch <= self.root.format1_epoch {
                self.format1.read_command(stream, commands)
            } else {
                command::read(commands)
            };
            self.apply(stream, time, &command);
            commands = rest;
        }
        let Recovered { store, machines, replicas, .. } = &mut self.made;
        let machine = machines.get_mut(&stream).expect("the stream exists");
        (machine.counters.index, store.changed_since) = (machine.counters.index + 1, Some(0));
        if machine.is_deleted {
            if !machine.messages.erasing.is_empty() {
                store.scrub.request(0);
            }
            assert!(machine.messages.purge(&mut Budget::unbounded()).is_ready(), "a purge reads nothing");
            store.take_retired(stream, &mut machine.messages.chunks);
            store.deleted.push((stream, std::mem::take(&mut machine.messages.chunks.usage_changes)));
            machines.remove(&stream);
            replicas.remove(&stream);
            self.pages.retain(|&(owner, _)| owner != stream);
        }
    }

    pub(super) fn apply(&mut self, stream: u64, time: u64, command: &Command<'_>) {
        while let Some(machine) = self.made.machines.get_mut(&stream).filter(|machine| !machine.is_broken)
            && machine.apply(time, command, &mut Budget::unbounded()).is_pending()
        {
            for page in machine.messages.pager.take_requests() {
                self.load_page(stream, page);
            }
        }
    }
}
