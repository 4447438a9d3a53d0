//! The verbs of task requests, and what each does to a task. The server's permission checks, the table in the
//! reference and the guard matrix in the tests all derive from the one table here.

use super::subjects::{OUTPUT_STREAM, REQUESTS, SCHEDULE_STREAM, STREAM, split_request};

/// What a request does to the tasks of a capability.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// It adds tasks, now or later.
    Create,
    /// Its purpose is to show tasks, their results, their output or their schedules.
    Read,
    /// It changes a task, a schedule or a queue.
    Change,
    /// It acts for one run of a task, and so needs the rights of a worker.
    Work,
    /// It shows what callers have sent, which may be more private than a result.
    Inspect,
    /// It removes tasks for good.
    Delete,
}

impl Effect {
    /// The verbs that stand for the whole effect: a rule that denies one denies every verb with the effect.
    /// Other denials do not spread. For example, a user that may not `cancel` may still `signal`.
    pub fn denied_with(self) -> &'static [Verb] {
        match self {
            Effect::Create => &[Verb::Submit],
            Effect::Read => &[Verb::Get, Verb::Wait],
            // A deletion ends tasks, and removes the schedules and the limits of a tenant.
            Effect::Delete => &[Verb::Cancel, Verb::Unschedule, Verb::Configure],
            Effect::Change | Effect::Work | Effect::Inspect => &[],
        }
    }
}

/// Defines the enum and its list from the same rows, so that no verb can lack its effects or be left out.
macro_rules! verbs {
    ($($(#[$attribute:meta])* $verb:ident: $name:literal, [$($effect:ident),+], $stream:ident;)+) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
        pub enum Verb {
            $($(#[$attribute])* $verb,)+
        }

        impl Verb {
            pub const ALL: &[Verb] = &[$(Verb::$verb),+];

            pub fn parse(name: &str) -> Option<Verb> {
                match name {
                    $($name => Some(Verb::$verb),)+
                    _ => None,
                }
            }

            pub fn name(self) -> &'static str {
                match self {
                    $(Verb::$verb => $name,)+
                }
            }

            #[inline]
            pub fn effects(self) -> &'static [Effect] {
                match self {
                    $(Verb::$verb => &[$(Effect::$effect),+],)+
                }
            }

            /// The stream whose leader serves the verb.
            #[inline]
            pub fn stream(self) -> &'static str {
                match self {
                    $(Verb::$verb => $stream,)+
                }
            }
        }
    };
}

verbs! {
    Submit: "submit", [Create], STREAM;
    Call: "call", [Create, Read], STREAM;
    Wait: "wait", [Read], STREAM;
    #[default]
    Get: "get", [Read], STREAM;
    List: "list", [Read], STREAM;
    Cancel: "cancel", [Change], STREAM;
    Retry: "retry", [Change], STREAM;
    Signal: "signal", [Change], STREAM;
    /// The leader of the records serves this verb until the stream of output exists.
    Output: "output", [Read], OUTPUT_STREAM;
    /// The client's shard serves this verb itself.
    Configure: "configure", [Change], STREAM;
    Schedule: "schedule", [Create, Change], SCHEDULE_STREAM;
    Unschedule: "unschedule", [Change], SCHEDULE_STREAM;
    Schedules: "schedules", [Read], SCHEDULE_STREAM;
    Resume: "resume", [Work], STREAM;
    Checkpoint: "checkpoint", [Work], STREAM;
    Children: "children", [Work], STREAM;
    Write: "write", [Work], OUTPUT_STREAM;
    /// A write whose chunks were dropped, because the stream of output cannot be created.
    Cut: "cut", [Work], STREAM;
    Inspect: "inspect", [Read, Inspect], STREAM;
    Delete: "delete", [Delete], STREAM;
}

impl Verb {
    /// The verb and the capability in the subject of a request. The capability may be empty or invalid.
    #[inline]
    pub fn of(subject: &str) -> Option<(Verb, &str)> {
        let (name, capability) = split_request(subject)?;
        Some((Verb::parse(name)?, capability))
    }

    /// The subject of a request. An empty capability is left out.
    pub fn subject(self, capability: &str) -> String {
        let separator = if capability.is_empty() { "" } else { "." };
        [REQUESTS, self.name(), separator, capability].concat()
    }

    #[inline]
    pub fn has(self, effect: Effect) -> bool {
        self.effects().contains(&effect)
    }

    /// This verb, and the others whose denial denies it too.
    pub fn denied_with(self) -> impl Iterator<Item = Verb> {
        let others = self.effects().iter().flat_map(|effect| effect.denied_with()).copied();
        std::iter::once(self).chain(others.filter(move |&other| other != self))
    }

    #[inline]
    pub fn only_reads(self) -> bool {
        self.effects() == [Effect::Read]
    }

    #[inline]
    pub fn may_omit_capability(self) -> bool {
        self.only_reads() || self == Verb::Delete
    }

    /// Whether a rule or an export with a wildcard in place of the verb leaves this one out. Such rules were
    /// written for callers, and before the verb existed.
    #[inline]
    pub fn needs_own_rule(self) -> bool {
        self.has(Effect::Inspect) || self.has(Effect::Delete)
    }

    #[inline]
    pub fn is_of_worker(self) -> bool {
        self.has(Effect::Work)
    }

    /// Whether the request carries one new task.
    #[inline]
    pub fn submits(self) -> bool {
        matches!(self, Verb::Submit | Verb::Call)
    }

    /// Whether the request adds a job to a queue.
    #[inline]
    pub fn adds_work(self) -> bool {
        self.submits() || self == Verb::Retry
    }

    /// Whether the answer may wait for the end or the output of a task.
    #[inline]
    pub fn waits(self) -> bool {
        matches!(self, Verb::Wait | Verb::Call | Verb::Output)
    }
}
