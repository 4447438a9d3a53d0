//! The JetStream API requests that set up a durable group.

use super::dead_letters::{self, DEAD_LETTERS_STREAM};
use super::group_options;
use crate::bus::stream_hooks::DurableJoin;
use crate::bus::subscriptions::address_of;
use crate::limits::Limits;
use crate::queue_groups::options::{AckOptions, base_name};
use ringbolt_streams::codes;
use ringbolt_streams::group_protocol::{GROUP_CONSUMER, GROUP_STREAM};
use serde_json::{Value, json};

/// JetStream error codes.
pub const NO_CONSUMER: u64 = codes::NO_CONSUMER as u64;
pub const NAME_IN_USE: u64 = codes::NAME_IN_USE as u64;
pub const NO_STREAM: u64 = codes::NO_STREAM as u64;
const OVERLAP: u64 = codes::SUBJECTS_OVERLAP as u64;
/// Among other failures, a stream that is being restored refuses requests with this code.
const STORE_FAILED: u64 = codes::STORE_FAILED as u64;
pub const CONSUMER_EXISTS: u64 = codes::CONSUMER_EXISTS as u64;
/// A stream without a leader, and one whose nodes are all down.
pub const NO_LEADER: [u64; 2] = [codes::NO_LEADER as u64, codes::OFFLINE as u64];

/// The group is looked up first. If it is missing, its parts are created in this order.
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    Look,
    LookAtStream,
    /// The position among [`dead_letters::creations`].
    Letters(usize),
    /// Dead letters get at least as many replicas as the member has stated.
    LookAtLetters,
    ReplicateLetters,
    Stream,
    Consumer,
    /// The stages of the option `update`.
    UpdateStream,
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

impl Stage {
    /// The subject and body of this stage's request. `answer` is that of the stage before.
    pub fn request(
        self,
        durable_join: &DurableJoin,
        answer: &Value,
        replicas: u8,
        limits: &Limits,
    ) -> (String, Value) {
        let DurableJoin { pattern, group, options, .. } = durable_join;
        let stream = format!("{GROUP_STREAM}{}", base_name(group));
        match self {
            Stage::Look => (format!("$JS.API.CONSUMER.INFO.{stream}.{GROUP_CONSUMER}"), json!({})),
            Stage::LookAtStream | Stage::LookAtRestore => {
                (format!("$JS.API.STREAM.INFO.{stream}"), json!({}))
            }
            Stage::Letters(attempt) => dead_letters::creations(limits, replicas).swap_remove(attempt),
            Stage::LookAtLetters => (format!("$JS.API.STREAM.INFO.{DEAD_LETTERS_STREAM}"), json!({})),
            Stage::ReplicateLetters => {
                let mut config = answer["config"].clone();
                config["num_replicas"] = json!(replicas);
                (stream_update(DEAD_LETTERS_STREAM), config)
            }
            Stage::Stream => stream_creation(group, pattern, &AckOptions { replicas, ..options.clone() }),
            Stage::UpdateStream => {
                let mut config = answer["config"].clone();
                config["max_msgs"] = json!(options.pending_max);
                (stream_update(&stream), config)
            }
            Stage::Consumer => consumer_creation(group, pattern, options),
            Stage::UpdateConsumer => {
                let mut config = durable_join.found.clone();
                group_options::write(options, &mut config);
                (
                    consumer_update(&stream),
                    json!({ "stream_name": stream, "config": config, "action": "update" }),
                )
            }
        }
    }

    /// The next stage after a response, or `None` if the client may join.
    pub fn next(
        self,
        durable_join: &mut DurableJoin,
        answer: &Value,
        setup: &mut Setup<'_>,
    ) -> Result<Option<Stage>, String> {
        let (config, error) = (&answer["config"], &answer["error"]);
        let is_same =
            config["filter_subject"] == durable_join.pattern && config["deliver_group"] == durable_join.group;
        let wanted = u64::from(durable_join.options.replicas);
        let has_enough = config["num_replicas"].as_u64() >= Some(wanted);
        let may_change = (setup.may_request)(&match self {
            Stage::LookAtLetters => stream_update(DEAD_LETTERS_STREAM),
            _ => format!("$JS.API.STREAM.CREATE.{GROUP_STREAM}{}", base_name(&durable_join.group)),
        });
        let (limits, replicas) = (setup.limits, setup.replicas);
        let has_smaller = |attempt: usize| {
            let requests = dead_letters::creations(limits, replicas);
            attempt + 1 < requests.len() && dead_letters::lacks_room(&requests[attempt].1, answer)
        };
        match (self, error["err_code"].as_u64()) {
            _ if answer.is_null() => Err("the JetStream API request timed out".to_owned()),
            (Stage::Look, None) if is_same => {
                durable_join.found = config.clone();
                Ok(Some(Stage::LookAtStream))
            }
            (Stage::LookAtStream, None) if has_enough => compare(durable_join, answer, setup),
            (Stage::LookAtStream, None) => {
                Err("the group exists with fewer replicas: raise num_replicas of its stream".to_owned())
            }
            (Stage::UpdateStream, None) if group_options::needs_update(durable_join) => {
                Ok(Some(Stage::UpdateConsumer))
            }
            (Stage::UpdateStream | Stage::UpdateConsumer, None) => Ok(None),
            (Stage::Consumer, None) if is_same => Ok(None),
            (Stage::Look | Stage::Consumer, None) => {
                Err("a group with this name exists with another pattern".to_owned())
            }
            (Stage::Look, Some(NO_STREAM | NO_CONSUMER)) if may_change => Ok(Some(Stage::Letters(0))),
            (Stage::Look, Some(NO_STREAM | NO_CONSUMER)) => {
                Err("there is no such group, and this user may not create its stream".to_owned())
            }
            (Stage::Letters(attempt), Some(_)) if has_smaller(attempt) => {
                Ok(Some(Stage::Letters(attempt + 1)))
            }
            (Stage::Letters(_), Some(NAME_IN_USE)) if wanted > 1 => Ok(Some(Stage::LookAtLetters)),
            (Stage::LookAtLetters, None) if !has_enough && !may_change => {
                Err(format!("{DEAD_LETTERS_STREAM} has fewer replicas, and this user may not update it"))
            }
            (Stage::LookAtLetters, None) if !has_enough => Ok(Some(Stage::ReplicateLetters)),
            (Stage::LookAtLetters | Stage::ReplicateLetters, None) => Ok(Some(Stage::Stream)),
            // The account may have its own stream for dead letters.
            (Stage::Letters(_), None | Some(NAME_IN_USE | OVERLAP)) => Ok(Some(Stage::Stream)),
            (Stage::Letters(_), Some(STORE_FAILED)) if is_being_restored(error) => Ok(Some(Stage::Stream)),
            (Stage::Look | Stage::Stream | Stage::Consumer, Some(STORE_FAILED))
                if is_being_restored(error) =>
            {
                Ok(Some(Stage::LookAtRestore))
            }
            (Stage::LookAtRestore, None) if config["subjects"] != json!([durable_join.pattern]) => {
                Err("a group with this name exists with another pattern".to_owned())
            }
            (Stage::LookAtRestore, None) if has_enough && !durable_join.options.updates => Ok(None),
            // The restore has deleted the stream, and is about to create it.
            (Stage::LookAtRestore, Some(NO_STREAM)) if may_change && !durable_join.options.updates => {
                Ok(None)
            }
            (Stage::LookAtRestore, None) => {
                Err("the group is being restored, so its options and replicas cannot change".to_owned())
            }
            (Stage::Stream, None) => Ok(Some(Stage::Consumer)),
            (Stage::Consumer, Some(CONSUMER_EXISTS)) => Ok(Some(Stage::Look)),
            _ => Err(error["description"].as_str().unwrap_or_default().to_owned()),
        }
    }
}

/// The request that creates the stream of the group with this routed name.
pub fn stream_creation(group: &str, pattern: &str, options: &AckOptions) -> (String, Value) {
    let stream = format!("{GROUP_STREAM}{}", base_name(group));
    let config = json!({
        "name": stream, "subjects": [pattern], "retention": "workqueue", "storage": "file",
        "max_msgs": options.pending_max, "discard": "new", "num_replicas": options.replicas,
    });
    (format!("$JS.API.STREAM.CREATE.{stream}"), config)
}

/// The request that creates its consumer.
pub fn consumer_creation(group: &str, pattern: &str, options: &AckOptions) -> (String, Value) {
    let stream = format!("{GROUP_STREAM}{}", base_name(group));
    let mut config = json!({
        "durable_name": GROUP_CONSUMER, "filter_subject": pattern, "ack_policy": "explicit",
        "deliver_subject": address_of(base_name(group)), "deliver_group": group,
    });
    group_options::write(options, &mut config);
    (consumer_update(&stream), json!({ "stream_name": stream, "config": config, "action": "create" }))
}

pub fn is_being_restored(error: &Value) -> bool {
    error["description"] == "the stream is being restored"
}

fn stream_update(stream: &str) -> String {
    format!("$JS.API.STREAM.UPDATE.{stream}")
}

pub fn consumer_update(stream: &str) -> String {
    format!("$JS.API.CONSUMER.CREATE.{stream}.{GROUP_CONSUMER}")
}

/// Compares a member's options with those of its group, whose stream has this `info`. Returns the stage that
/// starts an update, if the member asks for one.
fn compare(join: &DurableJoin, info: &Value, setup: &mut Setup<'_>) -> Result<Option<Stage>, String> {
    let name = base_name(&join.group);
    let pending_max = u64::from(join.options.pending_max);
    if join.options.declares && !join.options.updates {
        return Ok(None);
    }
    if !join.options.updates {
        let differences = group_options::differences(join, &info["config"]);
        setup.warning = (!differences.is_empty()).then(|| {
            format!(
                "a member of durable group {name:?} asks for {}. The group keeps its options: to change \
                 them, subscribe once with ';update' after the new options",
                differences.join(", ")
            )
        });
        return Ok(None);
    }
    let stream = format!("{GROUP_STREAM}{name}");
    let changes_stream = info["config"]["max_msgs"] != pending_max;
    let changes_consumer = group_options::needs_update(join);
    for (is_needed, subject) in
        [(changes_stream, stream_update(&stream)), (changes_consumer, consumer_update(&stream))]
    {
        if is_needed && !(setup.may_request)(&subject) {
            return Err(format!("the option update needs permission to publish to {subject}"));
        }
    }
    // The stream would remove the jobs beyond its new limit.
    let stored = info["state"]["messages"].as_u64().unwrap_or(0);
    if changes_stream && stored > pending_max {
        return Err(format!("the group holds {stored} jobs, which is more than pending={pending_max}"));
    }
    Ok(changes_stream.then_some(Stage::UpdateStream).or(changes_consumer.then_some(Stage::UpdateConsumer)))
}
