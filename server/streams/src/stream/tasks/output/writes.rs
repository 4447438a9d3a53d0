//! Decides on a task's writes, one at a time, and confirms them once they are stored.

use std::task::{Poll, ready};

use super::channel::{Channel, silent_ledger};
use super::record::{Chunks, Cut, Head, Place, Tail, encode};
use super::request::Write;
use crate::base::codes;
use crate::base::error::{DISK_FULL, STREAM_FULL};
use crate::base::task_protocol::{CUT, OUTPUT_STREAM, OutputLimits};
use crate::base::task_relay::TaskView;
use crate::base::time::{Clock, SECOND};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Message, Outcome};
use crate::machine::state::Machine;
use crate::stream::tasks::answers::{Refusal, send};
use crate::stream::tasks::records::Block;
use crate::stream::tasks::site::Site;
use crate::stream::waiters::Waiter;

/// A worker repeats its last write before it sends its result, which then has this long to end the task.
pub const RESULT_NANOS: u64 = 2 * SECOND;

#[derive(Clone, Copy, Debug)]
pub struct Rules {
    pub limits: OutputLimits,
    /// The stream's next sequence when this node began to lead it.
    pub first_sequence: u64,
}

enum Decision {
    /// The head has no chunks yet.
    Store(Head),
    Confirm(Option<Cut>),
    AwaitView,
}

impl Channel {
    pub fn serve_writes(&mut self, rules: Rules, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(write) =
            self.writes.front().filter(|_| self.proposed.is_none() && self.replay.is_none())
        {
            ready!(site.turn.budget.take(8));
            match self.decide(write, rules, site.turn) {
                Ok(Decision::Store(head)) => {
                    self.proposed = Some(propose(self.subject(), head, write, rules.limits, site));
                }
                Ok(Decision::Confirm(cut)) => {
                    self.result_due = site.turn.clock.now + RESULT_NANOS;
                    self.answer_write(Ok(cut), site.machine, site.turn);
                }
                Ok(Decision::AwaitView) => {
                    self.needs_view |= self.asked <= write.caller.after_question;
                    break;
                }
                Err(refusal) => self.answer_write(Err(refusal), site.machine, site.turn),
            }
        }
        Poll::Ready(())
    }

    fn decide(&self, write: &Write, rules: Rules, turn: &Turn<'_>) -> Result<Decision, Refusal> {
        let is_current = self.is_current_for(&write.caller);
        match self.view_for(&write.caller) {
            Some(view) if view.end.is_none() && view.ticket == write.run.ticket => {
                self.decide_place(write, view, rules, turn)
            }
            Some(_) if is_current => Err(Refusal::superseded()),
            None if is_current => Err(Refusal::no_task(&self.id)),
            _ if write.caller.gives_up_at <= turn.clock.now => Err(silent_ledger()),
            _ => Ok(Decision::AwaitView),
        }
    }

    /// Decides where a write for the task's current job belongs.
    fn decide_place(
        &self,
        write: &Write,
        view: &TaskView,
        rules: Rules,
        turn: &Turn<'_>,
    ) -> Result<Decision, Refusal> {
        let Clock { now, unix } = turn.clock;
        let Write { run, first, kept, .. } = *write;
        let start =
            Head { run, first, kept, generation: view.generation, step: view.step, ..Head::default() };
        let (head, expected) = match self.tail.map(|tail| tail.head) {
            None if view.has_output => (Head { previous: Place::UNKNOWN, ..start }, first),
            None => (start, 0),
            Some(last) if last.run == run => {
                if last.cut.is_some() || first + u64::from(write.count) <= last.end().chunk {
                    return Ok(Decision::Confirm(last.cut));
                }
                (Head { first, ..last }, last.end().chunk)
            }
            Some(last) => {
                let is_later = last.run.ticket != run.ticket || last.run.is_superseded_by(run, unix);
                if run.is_superseded_by(last.run, unix) || first > 0 && !is_later {
                    return Err(Refusal::superseded());
                }
                // A replay needs to know the winner, and a result may name no more than its attempt.
                let can_replay = last.run.attempt < run.attempt;
                if last.run.ticket == run.ticket && !can_replay && now < self.result_due {
                    return Ok(Decision::AwaitView);
                }
                let previous = if self.lacks_replay { Place::UNKNOWN } else { last.end() };
                (Head { previous, task_bytes: last.task_bytes, ..start }, 0)
            }
        };
        // A restore may have taken confirmed writes away. The run goes on, and its viewers learn of the gap.
        let may_lack_writes = self.tail.is_some_and(|tail| tail.sequence < rules.first_sequence);
        if first < expected || first > expected && !may_lack_writes {
            return Err(Refusal::new(412, format!("the next chunk of this run is {expected}, not {first}")));
        }
        Ok(Decision::Store(head))
    }

    /// Takes the outcome of the first write or of a copy, directly after it was applied.
    pub fn on_outcome(&mut self, outcome: Outcome, machine: &Machine, turn: &mut Turn<'_>) {
        let head = self.proposed.take().expect("a write is proposed");
        self.unpark();
        let tail = Tail { head, sequence: machine.counters.last, time: machine.counters.last_time };
        if self.replay.is_some() {
            return self.on_copy_outcome(&outcome, tail, turn.clock.now);
        }
        let answer = match outcome {
            Outcome::Refused(error) if matches!(error.err_code, codes::NO_LEADER | codes::NO_STREAM) => {
                Err(error.into())
            }
            Outcome::Refused(error) if self.writes[0].shortage.is_none() => {
                self.writes[0].shortage = Some(error);
                return;
            }
            // The task's end could not be stored either, so its worker waits.
            Outcome::Refused(error) if error == DISK_FULL => Err(Refusal::new(503, error.description)),
            Outcome::Refused(error) => Err(error.into()),
            _ => {
                self.lacks_replay = false;
                let is_first = self.tail.replace(tail).is_none();
                self.needs_mark |= is_first && self.lacks_mark();
                Ok(head.cut)
            }
        };
        self.answer_write(answer, machine, turn);
    }

    fn answer_write(&mut self, answer: Result<Option<Cut>, Refusal>, machine: &Machine, turn: &mut Turn<'_>) {
        let write = self.writes.pop_front().expect("there is a write");
        self.write_bytes -= write.bytes();
        let to = write.caller.reply.within(&machine.birth.account);
        match answer {
            Ok(None) => turn.confirm_ack(to),
            Ok(Some(cut)) => send(to, Block::new(0).text(CUT, cut.name()), false, b"", turn),
            Err(refusal) => refusal.send(to, turn),
        }
    }
}

/// Proposes as much of a write as the limits allow. Returns its complete head.
fn propose(subject: &str, head: Head, write: &Write, limits: OutputLimits, site: &mut Site<'_, '_>) -> Head {
    let run_room = limits.run_bytes.saturating_sub(head.run_bytes);
    let room = run_room.min(limits.task_bytes.saturating_sub(head.task_bytes));
    // The stream itself would discard its oldest messages. The margin is for cuts.
    let bytes_max = site.machine.config.max_bytes.max(0) as u64 / 32 * 31;
    let bytes = site.machine.messages.bytes + site.log.bytes as u64 + write.size.min(room);
    let own_shortage = (bytes_max > 0 && bytes > bytes_max).then_some(STREAM_FULL);
    let ((chunks, count, size), cut) = match write.shortage.as_ref().or(own_shortage.as_ref()) {
        Some(error) => {
            site.turn.report_refusal(&site.machine.birth.account, OUTPUT_STREAM, error.clone());
            ((Chunks::default(), 0, 0), Some(Cut::Full))
        }
        None if write.size > room => (write.chunks().within(room), Some(Cut::Limit)),
        None => ((write.chunks(), write.count, write.size), None),
    };
    let head =
        Head { count, cut, run_bytes: head.run_bytes + size, task_bytes: head.task_bytes + size, ..head };
    let payload = &mut site.turn.common.scratch;
    encode(&head, chunks, payload);
    let message = Message { subject, headers: b"", payload };
    let waiter = Waiter::Tasks { number: site.log.proposed + 1, is_new: cut != Some(Cut::Full) };
    if cut == Some(Cut::Full) {
        // A full replica still takes this command. It is needed once for each run.
        site.log.propose(site.turn.clock.unix, &Command::TaskJob(message), waiter);
        site.log.require_sync();
    } else {
        site.log.propose(site.turn.clock.unix, &Command::Publish(message), waiter);
    }
    site.turn.budget.charge_bytes(2 * payload.len());
    payload.clear();
    head
}
