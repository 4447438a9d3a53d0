//! A work queue whose jobs all fail. Each accepted job must end in the dead-letter stream.

use crate::client::stream_config;
use crate::world::{MILLISECOND, SECOND, Sent, World};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub const JOBS: &str = "J";
pub const DEAD_LETTERS: &str = "DEAD_LETTERS";

pub fn queue_config() -> Value {
    json!({ "retention": "workqueue" })
}

pub fn worker_config() -> Value {
    let metadata = json!({ "ringbolt.dead_letters": "true" });
    json!({ "max_deliver": 1, "ack_wait": 500 * MILLISECOND, "metadata": metadata })
}

pub fn dead_letters_config(config: Value) -> Value {
    let mut config = stream_config(DEAD_LETTERS, config);
    config["subjects"] = json!(["$DLQ.>"]);
    config
}

#[derive(Default)]
pub struct Jobs {
    /// Payloads by inbox.
    unanswered: BTreeMap<String, String>,
    accepted: BTreeSet<String>,
}

impl Jobs {
    pub fn create(world: &mut World) -> Jobs {
        world.create(JOBS, queue_config());
        world.consume(JOBS, worker_config());
        world.must(&format!("STREAM.CREATE.{DEAD_LETTERS}"), dead_letters_config(json!({})));
        Jobs::default()
    }

    /// Submits a job, pulls some, or rejects those that were pulled. The other jobs time out.
    pub fn act(&mut self, world: &mut World) {
        match world.dice.below(4) {
            0 => world.send_from(JOBS, &format!("$JS.API.CONSUMER.MSG.NEXT.{JOBS}.C"), "", b"3"),
            1 => {
                for job in world.take(JOBS).iter().filter(|sent| !sent.reply.is_empty()) {
                    let ack = world.dice.pick(&["-NAK", "+TERM"]);
                    world.send_from("", &job.reply, "", ack.as_bytes());
                }
            }
            _ => {
                let payload = format!("job {}", world.dice.0);
                self.unanswered.insert(world.send(&format!("{JOBS}.a"), "", &payload), payload);
            }
        }
    }

    /// Returns the number of accepted jobs. With `may_lose`, the disk was not synced before answers.
    pub fn verify(&mut self, world: &mut World, may_lose: bool) -> u64 {
        for (inbox, payload) in std::mem::take(&mut self.unanswered) {
            if world.take(&inbox).first().map(Sent::json).is_some_and(|ack| ack["error"].is_null()) {
                self.accepted.insert(payload);
            }
        }
        world.pull(JOBS, 1000);
        world.pass(20 * SECOND);
        assert_eq!(world.sequences(JOBS), [0; 0], "failed jobs stay in their queue");
        let stored: BTreeSet<String> =
            world.contents(DEAD_LETTERS).into_values().map(|(_, job)| job).collect();
        assert!(
            may_lose || stored.is_superset(&self.accepted),
            "lost: {:?}",
            self.accepted.difference(&stored)
        );
        self.accepted.len() as u64
    }
}
