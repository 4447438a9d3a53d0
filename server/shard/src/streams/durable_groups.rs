//! The JetStream API requests that set up a durable group.

use super::dead_letters::{self, DEAD_LETTERS_STREAM};
use super::group_options::{self, Difference};
use crate::bus::stream_hooks::DurableJoin;
use crate::bus::subscriptions::address_of;
use crate::limits::Limits;
use crate::queue_groups::options::{AckOptions, base_name};
use ringbolt_streams::codes::{CONSUMER_EXISTS, NAME_IN_USE, NO_CONSUMER, NO_STREAM, SUBJECTS_OVERLAP};
use ringbolt_streams::group_protocol::{GROUP_CONSUMER, GROUP_STREAM};
use ringbolt_streams::own_api::{
    AckPolicy, Answer, Call, ConsumerAction, ConsumerConfig, Discard, Retention, StreamConfig, StreamInfo,
};

const OTHER_PATTERN: &str = "a group with this name exists with another pattern";

/// The group is looked up first. If it is missing, its parts are created in this order.
#[derive(Debug)]
pub enum Stage {
    Look,
    LookAtStream,
    /// The position among [`dead_letters::creations`].
    Letters(usize),
    /// Dead letters get at least as many replicas as the member has stated.
    LookAtLetters,
    /// This stage and `UpdateStream` have the configuration that was found.
    ReplicateLetters(Box<StreamConfig>),
    Stream,
    Consumer,
    /// The stages of the option `update`.
    UpdateStream(Box<StreamConfig>),
    UpdateConsumer,
    /// A member may join while a restore fills the stream, which then has no consumer to look at.
    LookAtRestore,
}

/// What the choice of the next stage needs, and what it reports.
pub struct Setup<'a> {
    /// The replicas of the streams that are created.
    pub replicas: u8,
    pub limits: &'a Limits,
    /// Whether the member may publish to an API subject.
    pub may_request: &'a mut dyn FnMut(&str) -> bool,
    /// A line for the log.
    pub warning: Option<String>,
}

/// The next stage, or `None` if the client may join. The error is for the client.
type Next = Result<Option<Stage>, String>;

impl Stage {
    pub fn call(&self, join: &DurableJoin, replicas: u8, limits: &Limits) -> Call {
        let DurableJoin { pattern, group, options, .. } = join;
        let stream = stream_of(group);
        match self {
            Stage::Look => Call::consumer_info(&stream, GROUP_CONSUMER),
            Stage::LookAtStream | Stage::LookAtRestore => Call::stream_info(&stream),
            &Stage::Letters(attempt) => dead_letters::creations(limits, replicas)[attempt].call(),
            Stage::LookAtLetters => Call::stream_info(DEAD_LETTERS_STREAM),
            Stage::ReplicateLetters(found) => {
                Call::update_stream(&StreamConfig { num_replicas: replicas.into(), ..*found.clone() })
            }
            Stage::Stream => Call::create_stream(&stream_config(
                group,
                pattern,
                &AckOptions { replicas, ..options.clone() },
            )),
            Stage::UpdateStream(found) => {
                Call::update_stream(&StreamConfig { max_msgs: options.pending_max.into(), ..*found.clone() })
            }
            Stage::Consumer => consumer_creation(group, pattern, options),
            Stage::UpdateConsumer => {
                let mut config = join.found.clone();
                group_options::write(options, &mut config);
                Call::set_consumer(&stream, &config, ConsumerAction::Update)
            }
        }
    }

    pub fn next(self, join: &mut DurableJoin, answer: Answer, setup: &mut Setup<'_>) -> Next {
        match answer {
            Answer::Stream(info) => self.after_stream(join, *info, setup),
            Answer::Consumer(info) => {
                let config = info.config;
                if config.filter_subject != join.pattern || config.deliver_group != join.group {
                    return Err(OTHER_PATTERN.to_owned());
                }
                *join.found = config;
                Ok(matches!(self, Stage::Look).then_some(Stage::LookAtStream))
            }
            _ => self.after_failure(join, &answer, setup),
        }
    }

    fn after_stream(self, join: &DurableJoin, info: StreamInfo, setup: &mut Setup<'_>) -> Next {
        let has_enough = info.config.num_replicas >= join.options.replicas.into();
        match self {
            Stage::LookAtStream if has_enough => compare(join, info, setup),
            Stage::LookAtStream => Err(format!(
                "the group exists with fewer replicas, {} instead of {}: raise num_replicas of its stream",
                info.config.num_replicas, join.options.replicas
            )),
            Stage::UpdateStream(_) => Ok(group_options::needs_update(join).then_some(Stage::UpdateConsumer)),
            Stage::LookAtLetters if !has_enough => {
                if !(setup.may_request)(&Call::update_stream(&info.config).subject) {
                    return Err(format!(
                        "{DEAD_LETTERS_STREAM} has fewer replicas, and this user may not update it"
                    ));
                }
                Ok(Some(Stage::ReplicateLetters(info.config.into())))
            }
            Stage::LookAtRestore if info.config.subjects != [&*join.pattern] => Err(OTHER_PATTERN.to_owned()),
            Stage::LookAtRestore if has_enough && !join.options.updates => Ok(None),
            Stage::LookAtRestore => {
                Err("the group is being restored, so its options and replicas cannot change".to_owned())
            }
            Stage::Stream => Ok(Some(Stage::Consumer)),
            // The stream of dead letters is ready.
            _ => Ok(Some(Stage::Stream)),
        }
    }

    fn after_failure(self, join: &DurableJoin, answer: &Answer, setup: &mut Setup<'_>) -> Next {
        let may_create = (setup.may_request)(&Stage::Stream.call(join, setup.replicas, setup.limits).subject);
        let has_smaller = |attempt: usize| {
            let requests = dead_letters::creations(setup.limits, setup.replicas);
            attempt + 1 < requests.len() && requests[attempt].lacks_room(answer)
        };
        match (self, answer.code()) {
            (Stage::Look, Some(NO_STREAM | NO_CONSUMER)) if may_create => Ok(Some(Stage::Letters(0))),
            (Stage::Look, Some(NO_STREAM | NO_CONSUMER)) => {
                Err("there is no such group, and this user may not create its stream".to_owned())
            }
            (Stage::Letters(attempt), _) if has_smaller(attempt) => Ok(Some(Stage::Letters(attempt + 1))),
            (Stage::Letters(_), Some(NAME_IN_USE)) if join.options.replicas > 1 => {
                Ok(Some(Stage::LookAtLetters))
            }
            // The account may have its own stream for dead letters.
            (Stage::Letters(_), Some(NAME_IN_USE | SUBJECTS_OVERLAP)) => Ok(Some(Stage::Stream)),
            (Stage::Letters(_), _) if answer.is_being_restored() => Ok(Some(Stage::Stream)),
            (Stage::Look | Stage::Stream | Stage::Consumer, _) if answer.is_being_restored() => {
                Ok(Some(Stage::LookAtRestore))
            }
            // The restore has deleted the stream, and is about to create it.
            (Stage::LookAtRestore, Some(NO_STREAM)) if may_create && !join.options.updates => Ok(None),
            (Stage::Consumer, Some(CONSUMER_EXISTS)) => Ok(Some(Stage::Look)),
            _ => Err(answer.failure().unwrap_or_default().to_owned()),
        }
    }
}

/// The name of the stream of the group with this routed name.
pub fn stream_of(group: &str) -> String {
    format!("{GROUP_STREAM}{}", base_name(group))
}

pub fn stream_config(group: &str, pattern: &str, options: &AckOptions) -> StreamConfig {
    StreamConfig {
        name: stream_of(group),
        subjects: vec![pattern.to_owned()],
        retention: Retention::WorkQueue,
        max_msgs: options.pending_max.into(),
        discard: Discard::New,
        num_replicas: options.replicas.into(),
        ..StreamConfig::default()
    }
}

pub fn consumer_creation(group: &str, pattern: &str, options: &AckOptions) -> Call {
    let mut config = ConsumerConfig {
        durable_name: GROUP_CONSUMER.into(),
        filter_subject: pattern.to_owned(),
        ack_policy: AckPolicy::Explicit,
        deliver_subject: address_of(base_name(group)),
        deliver_group: group.to_owned(),
        ..ConsumerConfig::default()
    };
    group_options::write(options, &mut config);
    Call::set_consumer(&stream_of(group), &config, ConsumerAction::Create)
}

/// Compares a member's options with those of its group, whose stream has this `info`. Returns the stage that
/// starts an update, if the member asks for one.
fn compare(join: &DurableJoin, info: StreamInfo, setup: &mut Setup<'_>) -> Next {
    let (name, pending_max) = (base_name(&join.group), join.options.pending_max);
    if !join.options.updates || group_options::is_outdated(join) {
        let (tolerated, refused): (Vec<_>, Vec<_>) =
            group_options::differences(join, &info.config).into_iter().partition(|own| own.is_tolerated);
        let describe = |differences: &[Difference]| {
            let (found, wanted): (Vec<&str>, Vec<&str>) =
                differences.iter().map(|own| (&*own.found, &*own.wanted)).unzip();
            format!(
                "group {name:?} has {}, not {}: leave that out, or change the group by subscribing once with \
                 all its options and ;declare;update",
                found.join(";"),
                wanted.join(";")
            )
        };
        if !refused.is_empty() {
            return Err(describe(&refused));
        }
        if join.options.updates {
            setup.warning = Some(format!(
                "durable group {name:?} does not return to options that a later change has replaced: to go \
                 back, subscribe once with them and ;declare;update"
            ));
        } else if !tolerated.is_empty() {
            setup.warning =
                Some(format!("a member asks for other options, and joins: {}", describe(&tolerated)));
        }
        return Ok(None);
    }
    let changes_stream = info.config.max_msgs != i64::from(pending_max);
    let of_stream = changes_stream.then(|| Stage::UpdateStream(info.config.into()));
    let of_consumer = group_options::needs_update(join).then_some(Stage::UpdateConsumer);
    for stage in of_stream.iter().chain(&of_consumer) {
        let subject = stage.call(join, setup.replicas, setup.limits).subject;
        if !(setup.may_request)(&subject) {
            return Err(format!("the option update needs permission to publish to {subject}"));
        }
    }
    // The stream would remove the jobs beyond its new limit.
    if changes_stream && info.messages > pending_max.into() {
        return Err(format!(
            "the group holds {} jobs, which is more than pending={pending_max}",
            info.messages
        ));
    }
    Ok(of_stream.or(of_consumer))
}
