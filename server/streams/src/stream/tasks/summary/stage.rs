//! The states of a task as finely as a list can select them.

use crate::stream::tasks::records::State;
use crate::stream::tasks::step::Step;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Queued,
    Delayed,
    /// It has had a run, and does not wait.
    Started,
    /// It is suspended, but not for a signal.
    Sleeping,
    Asking,
    Completed,
    Failed,
    Canceled,
    /// Its records are damaged or incomplete, or a client has written them. Every search finds such a task.
    Unknown,
}

impl Stage {
    /// In the order of their numbers.
    pub const ALL: [Stage; 9] = [
        Stage::Queued,
        Stage::Delayed,
        Stage::Started,
        Stage::Sleeping,
        Stage::Asking,
        Stage::Completed,
        Stage::Failed,
        Stage::Canceled,
        Stage::Unknown,
    ];

    pub fn of_end(state: State) -> Stage {
        match state {
            State::Completed => Stage::Completed,
            State::Canceled => Stage::Canceled,
            _ => Stage::Failed,
        }
    }

    pub fn after_run(self) -> Stage {
        match self {
            Stage::Queued => Stage::Started,
            Stage::Delayed => Stage::Sleeping,
            other => other,
        }
    }

    pub fn after_step(self, step: &Step) -> Stage {
        let first = match &step.waiting {
            None => Stage::Queued,
            Some(condition) if condition.signal.is_some() => Stage::Asking,
            Some(_) => Stage::Delayed,
        };
        if step.number > 1 || self.state() == Some(State::Working) { first.after_run() } else { first }
    }

    pub fn state(self) -> Option<State> {
        match self {
            Stage::Queued | Stage::Delayed => Some(State::Submitted),
            Stage::Started | Stage::Sleeping | Stage::Asking => Some(State::Working),
            Stage::Completed => Some(State::Completed),
            Stage::Failed => Some(State::Failed),
            Stage::Canceled => Some(State::Canceled),
            Stage::Unknown => None,
        }
    }

    pub fn is_final(self) -> bool {
        self.state().is_some_and(State::is_final)
    }

    pub fn is_waiting(self) -> bool {
        matches!(self, Stage::Delayed | Stage::Sleeping | Stage::Asking)
    }
}

/// A set of stages.
#[derive(Clone, Copy, Debug)]
pub struct Stages(u16);

impl Stages {
    pub const ALL: Stages = Stages(u16::MAX);

    pub fn matching(is_member: impl Fn(Stage) -> bool) -> Stages {
        let members = Stage::ALL.into_iter().filter(|&stage| is_member(stage));
        Stages(members.fold(0, |bits, stage| bits | 1 << stage as u16))
    }

    pub fn contains(self, stage: Stage) -> bool {
        self.0 & 1 << stage as u16 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Stage> {
        Stage::ALL.into_iter().filter(move |&stage| self.contains(stage))
    }
}
