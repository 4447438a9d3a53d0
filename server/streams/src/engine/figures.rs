//! What the leader of a stream tells the admin API of any node, which has only its own shards to ask.

use super::group_reports::{GroupReport, report_of};
use crate::api::backup::{Answer, CALL, Request};
use crate::base::error::{NO_STREAM, Result};
use crate::base::frame;
use crate::context::turn::Turn;
use crate::stream::state::Stream;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamFigures {
    pub messages: u64,
    /// Only the stream of a durable group has this.
    pub group: Option<GroupReport>,
    /// Only the stream of task records has the rest. The first count includes the other two.
    pub unfinished_tasks: u64,
    pub delayed_tasks: u64,
    pub suspended_tasks: u64,
    /// `None` stands for 0.
    #[doc(hidden)]
    pub asking_tasks: Option<u64>,
    /// The failures under this leader, by capability.
    pub failed_tasks: BTreeMap<String, u64>,
    /// Only the stream of schedules has this.
    #[doc(hidden)]
    pub stopped_schedules: u64,
}

impl StreamFigures {
    /// The subject and the payload of an administrator's request for the figures of a stream.
    pub fn request(stream: &str) -> (String, Vec<u8>) {
        (format!("{CALL}{stream}"), frame::encode(&Request::Figures))
    }

    /// A stream that does not exist has the default figures. Returns `None` if the stream has no leader.
    pub fn read(answer: &[u8]) -> Option<StreamFigures> {
        match postcard::from_bytes::<Result<Answer<'_>>>(answer).ok()? {
            Ok(Answer::Figures(text)) => serde_json::from_str(&text).ok(),
            Err(error) if error == NO_STREAM => Some(StreamFigures::default()),
            _ => None,
        }
    }

    pub(super) fn of(stream: &Stream, turn: &mut Turn<'_>) -> StreamFigures {
        let mut cost = 8;
        let group = report_of(stream, turn.clock, &mut cost);
        turn.budget.charge(cost);
        let messages = stream.machine.messages.count;
        let mut figures = StreamFigures { messages, group, ..StreamFigures::default() };
        for (capability, unfinished, counts) in stream.task_counts() {
            turn.budget.charge(1);
            figures.unfinished_tasks += unfinished as u64;
            figures.delayed_tasks += counts.delayed;
            figures.suspended_tasks += counts.suspended;
            *figures.asking_tasks.get_or_insert(0) += counts.asking;
            figures.stopped_schedules += counts.stopped_schedules;
            if counts.failed > 0 {
                figures.failed_tasks.insert(capability.to_owned(), counts.failed);
            }
        }
        figures
    }
}
