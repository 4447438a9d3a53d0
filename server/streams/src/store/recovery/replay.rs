//! Applies the records of the log to the recovered streams.

use super::context::{Mode, Recovered, Recovery};
use crate::base::budget::Budget;
use crate::machine::command::{self, Command};
use crate::machine::state::Machine;
use crate::store::flush::{Mark, Record};

impl Recovery<'_> {
    /// Replays one record of the flush `mark`.
    pub(super) fn replay(&mut self, stream: u64, record: Record<'_>, mark: Mark) {
        if let Record::Entry { index: 1, commands, .. } = record
            && let Some(((_, Command::Create(birth, config)), _)) = command::try_read(commands)
        {
            // A replica that returns has its old number. The checkpoint may have saved the old replica with
            // its deletion still in the tail.
            if self.recovered.replicas.get(&stream).is_some_and(|old| mark.is_after(old.reflects)) {
                self.apply_committed(stream, mark);
            }
            self.recovered
                .machines
                .entry(stream)
                .or_insert_with(|| Machine::new(birth, config, self.sizes.chunk_bytes).on_disk());
        }
        // An unknown stream was deleted before the checkpoint saved it.
        let Some(machine) = self.recovered.machines.get(&stream).filter(|machine| !machine.is_broken) else {
            return;
        };
        let applied_index = machine.counters.index;
        let last_sequence = machine.counters.last;
        let replica = self.recovered.replicas.get(&stream);
        match record {
            // A witness from before the replica was saved may belong to an earlier replica.
            Record::Witness { .. } if replica.is_some_and(|replica| !mark.is_after(replica.reflects)) => {}
            Record::Witness { index, last } => {
                if index > applied_index || (index == applied_index && last != last_sequence) {
                    self.skip_lost_entries(stream, index, last);
                }
            }
            Record::Entry { term: 0, index, commands } if !self.recovered.replicas.contains_key(&stream) => {
                let is_next = index == applied_index + 1;
                if is_next
                    || (index > applied_index && self.skip_lost_entries(stream, index - 1, last_sequence))
                {
                    self.apply_entry(stream, commands, mark);
                }
            }
            Record::Entry { .. } | Record::HardState(_) => self.replay_replicated(stream, record, mark),
        }
    }

    /// Reports that the entries up to `index` are missing, after which the last sequence should be
    /// `expected`. Only a repair skips them and continues. Returns whether they were skipped.
    fn skip_lost_entries(&mut self, stream: u64, index: u64, expected: u64) -> bool {
        let is_repair = self.mode == Mode::Repair;
        let is_reported = self.recovered.is_damaged();
        let Machine { config, counters, .. } =
            self.recovered.machines.get_mut(&stream).expect("the stream exists");
        let name = &config.name;
        let last = counters.last;
        let finding =
            format!("stream {name:?} has lost writes: its last sequence is {last}, expected {expected}");
        if is_repair {
            if last < expected {
                counters.lost.push(last + 1..expected + 1);
            }
            counters.index = index;
            counters.last = last.max(expected);
        }
        if is_repair || !is_reported {
            self.report_damage(finding);
        }
        is_repair
    }

    fn replay_replicated(&mut self, stream: u64, record: Record<'_>, mark: Mark) {
        let machine = &self.recovered.machines[&stream];
        let replica = self.recovered.replicas.entry(stream).or_default();
        self.recovered.store.changed_since = Some(0);
        if !mark.is_after(replica.reflects) {
            return;
        }
        match record {
            Record::HardState(hard_state) => replica.hard_state = hard_state,
            Record::Entry { term, index, commands } if index > machine.counters.index => {
                let position = (index - machine.counters.index - 1) as usize;
                if position > replica.tail.len() {
                    self.report_damage(format!(
                        "the replica of stream {:?} has lost entries",
                        machine.config.name
                    ));
                    return;
                }
                replica.tail.truncate(position);
                replica.tail.push_back((term, commands.to_vec().into()));
            }
            Record::Entry { .. } | Record::Witness { .. } => {}
        }
        self.apply_committed(stream, mark);
    }

    /// Applies the committed entries of a replica's tail. A local entry, which has term 0, commits itself and
    /// all entries before it.
    pub(super) fn apply_committed(&mut self, stream: u64, mark: Mark) {
        while let Some(replica) = self.recovered.replicas.get_mut(&stream)
            && (self.recovered.machines[&stream].counters.index < replica.hard_state.commit
                || replica.tail.iter().any(|&(term, _)| term == 0))
            && let Some((term, commands)) = replica.tail.pop_front()
        {
            replica.applied_term = term;
            self.apply_entry(stream, &commands, mark);
        }
    }

    fn apply_entry(&mut self, stream: u64, mut commands: &[u8], mark: Mark) {
        let is_format1 = mark.epoch <= self.root.format1_epoch;
        while !commands.is_empty() {
            if let Some(machine) = self.recovered.machines.get_mut(&stream).filter(|it| !it.is_broken)
                && !is_format1
            {
                commands = &commands
                    [machine.apply_publishes(commands, usize::MAX, &mut Budget::unbounded()).bytes..];
                if commands.is_empty() {
                    break;
                }
            }
            let ((time, command), rest) = if is_format1 {
                self.format1.read_command(stream, commands)
            } else {
                command::read(commands)
            };
            self.apply(stream, time, &command);
            commands = rest;
        }
        let Recovered { store, machines, replicas, .. } = &mut self.recovered;
        let machine = machines.get_mut(&stream).expect("the stream exists");
        machine.counters.index += 1;
        store.changed_since = Some(0);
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

    /// Applies one command to completion, loading the pages that it needs.
    pub(super) fn apply(&mut self, stream: u64, time: u64, command: &Command<'_>) {
        while let Some(machine) =
            self.recovered.machines.get_mut(&stream).filter(|machine| !machine.is_broken)
            && machine.apply(time, command, &mut Budget::unbounded()).is_pending()
        {
            for page in machine.messages.pager.take_requests() {
                self.load_page(stream, page);
            }
        }
        // The log may hold thousands of purges that were cheap only because the subjects were sorted.
        if let Some(machine) = self.recovered.machines.get_mut(&stream)
            && machine.messages.subjects.wants_sorting()
        {
            assert!(machine.messages.subjects.sort(&mut Budget::unbounded()).is_ready(), "it reads nothing");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::settings::Sizes;
    use crate::machine::command::Birth;
    use crate::sim::Disk;
    use crate::store::replica::Replica;
    use crate::store::root::Root;

    #[test]
    fn a_witness_counts_only_after_the_flush_that_its_replica_reflects() {
        let mut disk = Disk::default();
        let sizes = Sizes::default();
        let mut recovery =
            Recovery::new(&mut disk, Root::default(), sizes, Mode::Serve).expect("an empty disk");
        let birth = Birth { account: "A".into(), created: 0, seed: 0 };
        let reflects = Mark { number: 7, epoch: 1 };
        recovery.recovered.machines.insert(1, Machine::new(birth, "{}", sizes.chunk_bytes));
        recovery.recovered.replicas.insert(1, Replica { reflects, ..Replica::default() });
        for (number, is_damaged) in [(7, false), (8, true)] {
            recovery.replay(1, Record::Witness { index: 50, last: 40 }, Mark { number, ..reflects });
            assert_eq!(recovery.recovered.is_damaged(), is_damaged);
        }
    }
}
