//! Subjects, patterns and inboxes of a run, written out once.

use crate::production::Path;
use crate::workload::Workload;

/// Texts that every driver of a run shares.
#[derive(Debug)]
pub struct Names {
    pub subjects: Vec<String>,
    /// What is published to, which a mapping may turn into the subject above.
    pub published: Vec<String>,
    pub wildcards: Vec<String>,
    pub inboxes: Vec<String>,
    /// The queue group, with its options.
    pub group: String,
}

impl Names {
    pub fn of(workload: &Workload) -> Names {
        // A churner has a subject of its own.
        let count = workload.subjects.max(workload.publishers);
        let subject = |number, token: fn(Path) -> &'static str| {
            if workload.transport.production {
                format!("{}.{number}.{}", workload.prefix, token(Path::of(number)))
            } else {
                workload.subject(number)
            }
        };
        Names {
            subjects: (0..count).map(|number| subject(number, Path::delivered_token)).collect(),
            published: (0..count).map(|number| subject(number, Path::published_token)).collect(),
            wildcards: (0..count).map(|number| workload.wildcard(number)).collect(),
            inboxes: (0..workload.publishers).map(|number| workload.inbox(number)).collect(),
            group: workload.members.group.clone(),
        }
    }
}

/// The prefix of one run's names.
pub(crate) fn own_prefix(workload: &Workload) -> String {
    workload.prefix.clone()
}
