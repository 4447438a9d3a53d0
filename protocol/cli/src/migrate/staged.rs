//! A copy that the target keeps closed while it is brought up to date.
//!
//! It is a staged restore, and not a mirror: a mirror needs a link between the servers and a consumer on the
//! source, which would take the messages of a work queue, and it follows neither removals nor consumers. The
//! messages move in portions. Each is compared at once, and the target remembers how far that has got, so no
//! later run reads them again, and a killed one repeats at most a portion.
//!
//! A transfer replaces the copy's consumers. So each carries them, and begins only when its messages have
//! been read: the copy is then fit to open at whatever moment the source is lost.

use super::archive::{self, Archive};
use super::existing::Mark;
use super::positions;
use super::server::{Server, expires, is_denial, is_durable, number};
use super::transfer::{Transfer, restore_request};
use super::verify::{Compared, Stop, compare};
use crate::failure::Result;
use crate::output::Output;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const PORTION_BYTES: u64 = 32 << 20;
const PORTION_MESSAGES: u64 = 32 << 10;
/// A change of leader on either side ends a transfer.
const RETRIES_MAX: u32 = 3;
/// The removals that the target takes in one transfer.
const REMOVED_MAX: usize = 16 << 10;
/// The source lists its gaps in one reply, with about 8 bytes for each.
const GAPS_MAX: u64 = 1 << 20;
/// With more gaps per message, the list costs more than the messages.
const GAPS_PER_MESSAGE_MAX: u64 = 256;

/// What a run has done for a stream.
#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub moved: u64,
    pub bytes: u64,
    pub compared: u64,
}

impl Counts {
    /// For a stream with this state that has moved as a whole.
    pub fn of(state: &Value) -> Counts {
        Counts { moved: number(&state["messages"]), bytes: number(&state["bytes"]), compared: 0 }
    }
}

pub struct Staged<'a> {
    servers: &'a [Server; 2],
    name: &'a str,
    /// The stream's info on the source. This run copies up to its last sequence.
    info: Value,
    /// The copy's info before this run, or null.
    existing: Value,
    replicas: Option<u8>,
    /// The sequence up to which the messages were compared.
    verified: u64,
    /// The infos of the source's durable consumers, read before `info`.
    consumers: BTreeMap<String, Value>,
    /// The consumers that the copy had after this run's last transfer.
    consumer_count: u64,
    counts: Counts,
    out: Output,
}

impl<'a> Staged<'a> {
    /// `infos` are the stream's on both servers. This changes nothing yet.
    pub fn new(
        servers: &'a [Server; 2],
        name: &'a str,
        [info, existing]: [Value; 2],
        replicas: Option<u8>,
        out: Output,
    ) -> Self {
        let verified = Mark::of(&existing).map_or(0, |mark| mark.verified);
        let verified = verified.min(number(&existing["state"]["last_seq"]));
        Staged {
            servers,
            name,
            info,
            existing,
            replicas,
            verified,
            consumers: BTreeMap::new(),
            consumer_count: 0,
            counts: Counts::default(),
            out,
        }
    }

    /// Closes a finished copy again, and ends a transfer that an earlier run has left.
    pub async fn close(&self, was_finished: bool) -> Result {
        let [_, target] = self.servers;
        if was_finished {
            let mut config = self.existing["config"].clone();
            config["metadata"]["ringbolt.resumable"] = "true".into();
            target.api(&format!("STREAM.UPDATE.{}", self.name), config).await?;
        }
        self.begin("resume", Value::Null).await?;
        let last = &self.existing["state"]["last_seq"];
        if !was_finished || target.info(self.name).await?["state"]["last_seq"] == *last {
            return Ok(());
        }
        // Without an origin, the copy is never closed again.
        let staged = json!({ "step": "finish", "origin": 0, "verified": 0 });
        let request = json!({ "config": self.existing["config"], "staged": staged });
        Transfer::begin(target, self.name, request, self.out).await?.end(&[]).await?;
        Err(target.failure("it has messages of its own: delete the stream to discard them"))
    }

    /// Copies what the source has now. Only the snapshot that `is_last` allows has consumers' exact acks.
    pub async fn update(&mut self, is_last: bool, compares: bool) -> Compared {
        let [source, target] = self.servers;
        let mut retries = 0;
        loop {
            let verified = self.verified;
            let failure = match self.try_update(is_last, compares).await {
                Err(Stop::Failed(failure)) if source.is_nats_server() && !is_denial(&failure) => failure,
                other => return other,
            };
            retries = if self.verified > verified { 1 } else { retries + 1 };
            let copy = target.info(self.name).await?;
            if retries > RETRIES_MAX || Mark::of(&copy).is_none() {
                return Err(failure.into());
            }
            self.out.note(format!("{}: {failure}; trying again", self.name));
            self.existing = copy;
            self.close(false).await?;
        }
    }

    async fn try_update(&mut self, is_last: bool, compares: bool) -> Compared {
        let [source, target] = self.servers;
        // The positions and the consumers are read first, so that none is ahead of the messages.
        let positions = positions::read(source, self.name, &source.info(self.name).await?).await?;
        self.consumers = source.consumers(self.name).await?;
        self.consumers.retain(|_, consumer| is_durable(consumer));
        let info = source.info(self.name).await?;
        if info["created"] != self.info["created"] {
            return Err(source.failure("the stream was deleted").into());
        }
        self.info = info;
        let is_new = self.existing.is_null();
        let is_whole = is_new && is_last && !archive::is_needed(source, &self.info, self.consumers.values());
        if is_whole {
            let request = |stream: &Value| self.request(stream, "begin", positions.clone());
            let state = Transfer::of_snapshot(self.servers, self.name, request, self.out).await?;
            (self.counts, self.info["state"]) = (Counts::of(&state), state);
        } else if is_new {
            self.begin("begin", Value::Null).await?;
        } else {
            // This comes first, because the target may have no room for the new messages beside the old.
            self.follow_listed_removals().await?;
        }
        let copy = target.info(self.name).await?;
        if Mark::of(&copy).is_none() {
            return Err(target.failure("it is older than this command: upgrade it").into());
        }
        let mut copied = number(&copy["state"]["last_seq"]);
        loop {
            while compares && self.verified < copied {
                (self.verified, _) = self.compare_portion(&copy, self.verified, copied).await?;
                if self.verified < copied {
                    self.begin("resume", Value::Null).await?;
                }
            }
            if is_whole || copied >= self.state("last_seq") {
                break;
            }
            copied = self.append_portion(copied + 1).await?;
        }
        if !is_whole {
            self.search_for_removals(is_last).await?;
        }
        // Another transfer would replace a snapshot's exact acks.
        let has_open_acks = self.consumers.values().any(|consumer| number(&consumer["num_ack_pending"]) > 0);
        let has_appended = !(is_whole && has_open_acks) && self.append_markers(copied).await?;
        if !is_whole || has_appended {
            let archive = Archive::new(self.info["state"].clone(), &self.consumers);
            self.begin("resume", positions).await?.end(&archive.end()).await?;
        }
        self.consumer_count = number(&target.info(self.name).await?["state"]["consumer_count"]);
        Ok(())
    }

    /// Copies what a source with delete markers has stored since sequence `copied`. The copy may lack a
    /// message that has expired there meanwhile, and then cannot write the marker itself. Returns whether
    /// there was anything.
    async fn append_markers(&mut self, mut copied: u64) -> Result<bool> {
        let [source, _] = self.servers;
        if number(&self.info["config"]["subject_delete_marker_ttl"]) == 0 || !source.is_nats_server() {
            return Ok(false);
        }
        let mut info = source.info(self.name).await?;
        if info["created"] != self.info["created"] || number(&info["state"]["last_seq"]) <= copied {
            return Ok(false);
        }
        self.info["state"] = info["state"].take();
        while copied < self.state("last_seq") {
            copied = self.append_portion(copied + 1).await?;
        }
        Ok(true)
    }

    /// Opens the copy for clients.
    pub async fn finish(&self) -> Result {
        // A transfer begins without consumers, and an interest stream that opened so would drop its messages.
        let [_, target] = self.servers;
        if number(&target.info(self.name).await?["state"]["consumer_count"]) < self.consumer_count {
            return Err(target.failure("the copy has lost consumers: another run may be filling it"));
        }
        self.begin("finish", Value::Null).await?.end(&[]).await
    }

    pub fn verified(&self) -> u64 {
        self.verified
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    fn state(&self, member: &str) -> u64 {
        number(&self.info["state"][member])
    }

    /// `stream` has the source's `config` and `state`.
    fn request(&self, stream: &Value, step: &str, positions: Value) -> Value {
        let mut request = restore_request(stream, self.replicas);
        if self.replicas.is_none() && !self.existing.is_null() {
            for key in ["num_replicas", "placement"] {
                request["config"][key] = self.existing["config"][key].clone();
            }
        }
        request["state"]["positions"] = positions;
        request["staged"] =
            json!({ "step": step, "origin": Mark::origin_of(&self.info), "verified": self.verified });
        request
    }

    async fn begin(&self, step: &str, positions: Value) -> Result<Transfer<'a>> {
        Transfer::begin(&self.servers[1], self.name, self.request(&self.info, step, positions), self.out)
            .await
    }

    /// An archive that removes these messages, and all that the source has removed from its front.
    fn archive(&self, removed: &[u64]) -> Archive {
        Archive::new(json!({ "first_seq": self.state("first_seq"), "removed": removed }), &self.consumers)
    }

    /// Copies messages from sequence `next` on. Returns the sequence that it has reached.
    async fn append_portion(&mut self, mut next: u64) -> Result<u64> {
        let [source, _] = self.servers;
        let (last, mut moved, mut bytes) = (self.state("last_seq"), 0, 0);
        let (mut archive, mut wanted) = (self.archive(&[]), 1);
        while next <= last && moved < PORTION_MESSAGES && bytes < PORTION_BYTES {
            let messages = source.following(self.name, next, wanted.min(last + 1 - next)).await?;
            wanted = (2 * messages.len()).min(source.in_flight_max()) as u64;
            next = messages.last().map_or(last, |message| message.seq.max(next)) + 1;
            for message in messages.iter().filter(|message| message.seq <= last) {
                bytes += archive.add(message).map_err(|error| source.failure(error))?;
                moved += 1;
            }
        }
        self.begin("resume", Value::Null).await?.end(&archive.end()).await?;
        self.counts.moved += moved;
        self.counts.bytes += bytes;
        if next <= last {
            self.out.note(format!("{}: copied up to sequence {} of {last}", self.name, next - 1));
        }
        Ok(last.min(next - 1))
    }

    /// Compares about a portion of the messages after sequence `done`, up to `last`. Returns the sequence
    /// that it has reached, and the messages that the source has removed.
    async fn compare_portion(&mut self, copy: &Value, done: u64, last: u64) -> Compared<(u64, Vec<u64>)> {
        let portions = (self.state("bytes") / PORTION_BYTES).max(self.state("messages") / PORTION_MESSAGES);
        let span = self.state("last_seq").saturating_sub(self.state("first_seq")) + 1;
        let start = self.state("first_seq").max(done + 1);
        let end = last.min(start + span / portions.max(1));
        let infos = [&self.info, copy];
        let (equal, removed) = compare(self.servers, self.name, infos, start..end + 1, self.out).await?;
        self.counts.compared += equal;
        Ok((end, removed))
    }

    /// Whether the source's list of gaps costs less than reading its messages.
    fn lists_gaps(&self) -> bool {
        self.state("num_deleted") <= GAPS_MAX.min(GAPS_PER_MESSAGE_MAX * self.state("messages"))
    }

    /// Removes what the source has removed from its front, and what it lists as its gaps.
    async fn follow_listed_removals(&self) -> Result {
        let [source, target] = self.servers;
        self.begin("resume", Value::Null).await?.end(&self.archive(&[]).end()).await?;
        if self.state("num_deleted") == 0 || !self.lists_gaps() {
            return Ok(());
        }
        // The target refuses a long list, and ignores the removal of a message that it lacks.
        let known = target.gaps(self.name).await.unwrap_or_default();
        let copy = &target.info(self.name).await?["state"];
        let held = number(&copy["first_seq"])..=number(&copy["last_seq"]);
        let mut removed = source.gaps(self.name).await?;
        removed.retain(|sequence| held.contains(sequence) && known.binary_search(sequence).is_err());
        self.remove(&removed).await
    }

    /// Compares all messages if the copy may still have one that the source has removed.
    async fn search_for_removals(&mut self, is_last: bool) -> Compared {
        let gaps = self.state("num_deleted");
        if gaps == 0 || self.lists_gaps() && !is_last {
            return Ok(());
        }
        let copy = self.servers[1].info(self.name).await?;
        // Messages that expire before they are read lower the copy's count, and would hide as many deletions.
        let may_hide =
            expires(&self.info) && !self.lists_gaps() && number(&copy["state"]["num_deleted"]) < gaps;
        let has_surplus = may_hide || number(&copy["state"]["messages"]) > self.state("messages");
        let (mut done, mut removed) = (0, Vec::new());
        while has_surplus && done < self.state("last_seq") {
            self.remove(&removed).await?;
            (done, removed) = self.compare_portion(&copy, done, self.state("last_seq")).await?;
        }
        Ok(self.remove(&removed).await?)
    }

    async fn remove(&self, sequences: &[u64]) -> Result {
        for part in sequences.chunks(REMOVED_MAX) {
            self.begin("resume", Value::Null).await?.end(&self.archive(part).end()).await?;
        }
        Ok(())
    }
}
