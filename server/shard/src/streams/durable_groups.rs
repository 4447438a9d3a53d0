//! The JetStream API requests that set up a durable group.

use super::dead_letters::{self, DEAD_LETTERS_STREAM};
use crate::bus::stream_hooks::{DurableJoin, GROUP_CONSUMER, GROUP_STREAM};
use crate::bus::subscriptions::address_of;
use crate::limits::Limits;
use crate::queue_groups::options::base_name;
use serde_json::{Value, json};

/// JetStream error codes.
const NO_CONSUMER: u64 = 10014;
const NAME_IN_USE: u64 = 10058;
const NO_STREAM: u64 = 10059;
const OVERLAP: u64 = 10065;
const CONSUMER_EXISTS: u64 = 10148;

/// The group is looked up first. If it is missing, its parts are created in this order.
#[derive(Clone, Copy, Debug)]
pub enum Stage {
    Look,
    LookAtStream,
    Letters,
    /// Dead letters get at least as many replicas as the group.
    LookAtLetters,
    ReplicateLetters,
    Stream,
    Consumer,
}

impl Stage {
    /// The subject and body of this stage's request. `answer` is that of the stage before.
    pub fn request(self, durable_join: &DurableJoin, answer: &Value, limits: &Limits) -> (String, Value) {
        let DurableJoin { pattern, group, options, .. } = durable_join;
        let stream = format!("{GROUP_STREAM}{}", base_name(group));
        match self {
            Stage::Look => (format!("$JS.API.CONSUMER.INFO.{stream}.{GROUP_CONSUMER}"), json!({})),
            Stage::LookAtStream => (format!("$JS.API.STREAM.INFO.{stream}"), json!({})),
            Stage::Letters => dead_letters::creation(limits, options.replicas),
            Stage::LookAtLetters => (format!("$JS.API.STREAM.INFO.{DEAD_LETTERS_STREAM}"), json!({})),
            Stage::ReplicateLetters => {
                let mut config = answer["config"].clone();
                config["num_replicas"] = json!(options.replicas);
                (format!("$JS.API.STREAM.UPDATE.{DEAD_LETTERS_STREAM}"), config)
            }
            Stage::Stream => {
                let config = json!({
                    "name": stream, "subjects": [pattern], "retention": "workqueue", "storage": "file",
                    "max_msgs": options.pending_max, "discard": "new", "num_replicas": options.replicas,
                });
                (format!("$JS.API.STREAM.CREATE.{stream}"), config)
            }
            Stage::Consumer => {
                let (least, most) = options.backoff_nanos;
                let wait =
                    |doublings: u16| options.wait_nanos + least.saturating_mul(1 << doublings).min(most);
                let config = json!({
                    "durable_name": GROUP_CONSUMER, "filter_subject": pattern, "ack_policy": "explicit",
                    "deliver_subject": address_of(base_name(group)), "deliver_group": group,
                    "max_deliver": options.deliveries_max, "max_ack_pending": options.in_flight_max,
                    "backoff": Vec::from_iter((0..options.deliveries_max.min(32)).map(wait)),
                });
                let text = json!({ "stream_name": stream, "config": config, "action": "create" });
                (format!("$JS.API.CONSUMER.CREATE.{stream}.{GROUP_CONSUMER}"), text)
            }
        }
    }

    /// The next stage after a response, or `None` if the client may join.
    pub fn next(
        self,
        durable_join: &DurableJoin,
        answer: &Value,
        may_change: bool,
    ) -> Result<Option<Stage>, String> {
        let (config, error) = (&answer["config"], &answer["error"]);
        let is_same =
            config["filter_subject"] == durable_join.pattern && config["deliver_group"] == durable_join.group;
        let wanted = u64::from(durable_join.options.replicas);
        let has_enough = config["num_replicas"].as_u64() >= Some(wanted);
        match (self, error["err_code"].as_u64()) {
            _ if answer.is_null() => Err("the JetStream API request timed out".to_owned()),
            (Stage::Look, None) if is_same && wanted > 1 => Ok(Some(Stage::LookAtStream)),
            (Stage::LookAtStream, None) if has_enough => Ok(None),
            (Stage::LookAtStream, None) => {
                Err("the group exists with fewer replicas: raise num_replicas of its stream".to_owned())
            }
            (Stage::Look | Stage::Consumer, None) if is_same => Ok(None),
            (Stage::Look | Stage::Consumer, None) => {
                Err("a group with this name exists with another pattern".to_owned())
            }
            (Stage::Look, Some(NO_STREAM | NO_CONSUMER)) if may_change => Ok(Some(Stage::Letters)),
            (Stage::Look, Some(NO_STREAM | NO_CONSUMER)) => {
                Err("there is no such group, and this user may not create its stream".to_owned())
            }
            (Stage::Letters, Some(NAME_IN_USE)) if wanted > 1 => Ok(Some(Stage::LookAtLetters)),
            (Stage::LookAtLetters, None) if !has_enough && !may_change => {
                Err(format!("{DEAD_LETTERS_STREAM} has fewer replicas, and this user may not update it"))
            }
            (Stage::LookAtLetters, None) if !has_enough => Ok(Some(Stage::ReplicateLetters)),
            (Stage::LookAtLetters | Stage::ReplicateLetters, None) => Ok(Some(Stage::Stream)),
            // The account may have its own stream for dead letters.
            (Stage::Letters, None | Some(NAME_IN_USE | OVERLAP)) => Ok(Some(Stage::Stream)),
            (Stage::Stream, None) => Ok(Some(Stage::Consumer)),
            (Stage::Consumer, Some(CONSUMER_EXISTS)) => Ok(Some(Stage::Look)),
            _ => Err(error["description"].as_str().unwrap_or_default().to_owned()),
        }
    }
}
