//! The header `Task-Run`, which names one delivery of a job. It fences the checkpoints and the output of
//! workers that have lost their job.

use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::{self, DELIVERIES};
use serde::{Deserialize, Serialize};

use crate::base::task_protocol::{OUTCOME_RUN, RUN};
use crate::base::time::SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Run {
    /// The job's ticket. Each step and each generation has another.
    pub ticket: u64,
    pub attempt: u64,
    /// The Unix time of the delivery, in nanoseconds. It is 0 if only a winner's attempt is known.
    pub time: u64,
}

impl Run {
    pub fn parse(text: &str) -> Option<Run> {
        let mut numbers = text.split('.').map(|number| decimal::parse(number.as_bytes(), 19));
        let run = Run { ticket: numbers.next()??, attempt: numbers.next()??, time: numbers.next()?? };
        numbers.next().is_none().then_some(run)
    }

    /// The run that a header block names.
    pub fn named_in(block: &[u8]) -> Option<Run> {
        Run::parse(str::from_utf8(headers::find(block, RUN)?).ok()?)
    }

    /// The run that a worker has named with an outcome, whether or not it has written output.
    pub fn of_outcome(block: &[u8]) -> Option<Run> {
        Run::parse(str::from_utf8(headers::find(block, OUTCOME_RUN)?).ok()?)
    }

    /// The run of a result for the job with this ticket. Its worker may name it. Otherwise the queue names
    /// the attempt, if it has delivered the job again.
    pub fn of_result(block: &[u8], ticket: u64) -> Option<Run> {
        Run::named_in(block).filter(|run| run.ticket == ticket).or_else(|| {
            Some(Run { ticket, attempt: decimal::parse(headers::find(block, DELIVERIES)?, 19)?, time: 0 })
        })
    }

    pub fn put(self, out: &mut Vec<u8>) {
        decimal::put(out, self.ticket);
        out.push(b'.');
        decimal::put(out, self.attempt);
        out.push(b'.');
        decimal::put(out, self.time);
    }

    pub fn text(self) -> Vec<u8> {
        let mut text = Vec::new();
        self.put(&mut text);
        text
    }

    /// Whether another run of the same step is the later one. Neither field decides alone: attempts repeat
    /// after an interruption or a restore, and a time in the future shows that the clock has stepped back.
    pub fn is_superseded_by(self, other: Run, unix: u64) -> bool {
        let is_repeat = other.attempt == self.attempt && other.time <= unix + SECOND;
        other.ticket == self.ticket && other.time > self.time && (other.attempt > self.attempt || is_repeat)
    }
}
