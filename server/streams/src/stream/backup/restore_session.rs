//! Receives the chunks of a `STREAM.RESTORE`, and decodes them as fast as the stream's log accepts them.

use crate::api::backup::FINISH_KIND;
use crate::api::requests::Call;
use crate::api::restore::{ABORT_KIND, Marker, Staged, Step};
use crate::api::subjects::Verb;
use crate::archive::decoder::Decoder;
use crate::archive::records::{Records, State};
use crate::base::codes;
use crate::base::error::Error;
use crate::base::time::{SECOND, Time};
use crate::config::stream::StreamConfig;
use crate::context::input::Input;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::snapshot::BATCH_BYTES;
use crate::machine::state::Machine;
use crate::shard_message::ShardMessage;
use serde_json::json;

/// A restore without a chunk for this long is abandoned.
const IDLE_TIMEOUT_NANOS: u64 = 15 * SECOND;
/// Limits a client that sends chunks without waiting for their replies.
const UNANSWERED_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub struct RestoreSession {
    marker: Marker,
    /// After a failure, chunks are dropped and the last one gets the error, as with nats-server.
    decoder: Result<Decoder, String>,
    /// The reply addresses of the chunks being decoded.
    unanswered: Vec<Reply>,
    /// The size of those chunks, plus 4 KiB for each.
    unanswered_bytes: usize,
    /// The reply address of the empty chunk that ends the transfer.
    last: Option<Reply>,
    /// `last` moves here once the end of the restore is requested from the catalogue.
    ended: Option<Reply>,
    received_bytes: usize,
    began: Time,
    /// When the restore counts as stalled, in monotonic nanoseconds.
    pub deadline: u64,
    /// Set until the stream has logged what must precede this transfer of a staged restore.
    pub unprepared: Option<Staged>,
    /// That transfer has been answered.
    is_answered: bool,
}

impl RestoreSession {
    /// Returns `None` unless `STREAM.RESTORE` has created the stream.
    pub fn new(machine: &Machine, turn: &Turn<'_>) -> Option<Box<RestoreSession>> {
        let marker @ Marker { sequences: [first_seq, last_seq], .. } = Marker::of(&machine.config)?;
        let state = State { first_seq, last_seq, ..State::default() };
        let mut records = Records::new(machine.config.clone(), machine.birth.clone(), state, turn.clock.unix);
        records.supplied.clone_from(&marker.positions);
        let is_resumed = marker.staged.is_some_and(|staged| staged.step != Step::Begin);
        if marker.staged.is_some() {
            records.stage(&machine.counters);
        }
        let decoder = (machine.counters.last == 0 || is_resumed).then(|| Decoder::new(records));
        Some(Box::new(RestoreSession {
            unprepared: marker.staged.filter(|_| is_resumed),
            is_answered: false,
            marker,
            decoder: decoder.ok_or_else(|| "a restart or a change of leader interrupted it".to_owned()),
            unanswered: Vec::new(),
            unanswered_bytes: 0,
            last: None,
            ended: None,
            received_bytes: 0,
            began: Time(turn.clock.unix),
            deadline: turn.clock.now + IDLE_TIMEOUT_NANOS,
        }))
    }

    pub fn bytes(&self) -> usize {
        self.decoder.as_ref().map_or(0, Decoder::bytes)
    }

    /// Whether this transfer of a staged restore has ended, or a later one has begun.
    pub fn is_over(&self, config: &StreamConfig) -> bool {
        self.is_answered || config.restore_marker().is_none_or(|marker| !marker.contains(&self.marker.id))
    }

    fn step(&self) -> Option<Step> {
        self.marker.staged.map(|staged| staged.step)
    }

    /// Marks the restore as failed. The first reason is kept.
    pub fn fail(&mut self, reason: &str) {
        if self.decoder.is_ok() {
            self.decoder = Err(reason.to_owned());
        }
    }

    pub fn on_chunk(&mut self, id: &str, input: Input<'_>, turn: &mut Turn<'_>) {
        if id != self.marker.id || self.last.is_some() || self.ended.is_some() {
            return;
        }
        self.deadline = turn.clock.now + IDLE_TIMEOUT_NANOS;
        self.received_bytes += input.payload.len();
        if self.unanswered_bytes > UNANSWERED_BYTES_MAX {
            self.fail("too many chunks were sent without waiting for their answers");
        }
        if self.step() == Some(Step::Finish) && !input.payload.is_empty() {
            self.fail("the step that finishes it takes no data");
        }
        match &mut self.decoder {
            _ if input.payload.is_empty() => self.last = Some(input.reply()),
            Ok(decoder) => {
                turn.budget.charge_bytes(input.payload.len());
                decoder.input.tail().extend_from_slice(input.payload);
                self.unanswered.push(input.reply());
                self.unanswered_bytes += input.bytes() + (4 << 10);
            }
            Err(_) => turn.confirm_ack(input.reply().within(input.account)),
        }
    }

    /// Returns the next records to import, which may be empty if the budget is spent. Returns `None` if all
    /// input is used or the restore has failed or ended.
    pub fn decode(&mut self, turn: &mut Turn<'_>) -> Option<Vec<u8>> {
        let takes_data = self.ended.is_none() && self.step() != Some(Step::Finish);
        let decoder = self.decoder.as_mut().ok().filter(|_| takes_data)?;
        // A step may add two records, and each must begin within the batch size.
        while decoder.records.out.len() < BATCH_BYTES / 2 {
            match decoder.step(self.last.is_some(), &mut turn.budget) {
                Ok(true) if turn.budget.is_spent() => break,
                Ok(true) => {}
                Ok(false) if decoder.records.out.is_empty() => return None,
                Ok(false) => break,
                Err(reason) => {
                    self.fail(&reason);
                    return None;
                }
            }
        }
        self.deadline = turn.clock.now + IDLE_TIMEOUT_NANOS;
        Some(std::mem::take(&mut decoder.records.out))
    }

    /// Call this when all input is used. It acknowledges the chunks, so that the client sends more. After the
    /// last chunk it ends the restore, once the log `is_applied`.
    pub fn conclude(&mut self, machine: &Machine, is_applied: bool, turn: &mut Turn<'_>) {
        let account = &machine.birth.account;
        let name = &machine.config.name;
        if std::mem::take(&mut self.unanswered_bytes) > 0 || self.last.is_some() {
            for reply in self.unanswered.drain(..) {
                turn.confirm_ack(reply.within(account));
            }
            self.deadline = turn.clock.now + IDLE_TIMEOUT_NANOS;
        }
        if turn.clock.now >= self.deadline {
            self.fail("the transfer has stalled");
        } else if self.last.is_none() || !is_applied {
            return;
        }
        self.deadline = turn.clock.now + IDLE_TIMEOUT_NANOS;
        if self.step().is_some_and(|step| step != Step::Finish || self.decoder.is_err()) {
            return self.end_transfer(account, turn);
        }
        let (verb, kind, payload) = match &self.decoder {
            Ok(_) => (
                Verb::Update,
                FINISH_KIND.to_owned(),
                self.marker.final_config(&machine.config).to_string().into(),
            ),
            Err(reason) => {
                turn.host
                    .log(true, format_args!("stream {name:?} of account {account:?}: {ABORT_KIND}{reason}"));
                (Verb::Delete, format!("{ABORT_KIND}{reason}"), Vec::new())
            }
        };
        if self.ended.is_none() {
            let fields = json!({
                "stream": name, "start": self.began, "end": Time(turn.clock.unix),
                "bytes": self.received_bytes, "client": { "acc": account },
            });
            turn.advise(account, format_args!("STREAM.RESTORE_COMPLETE.{name}"), "restore_complete", || {
                fields
            });
        }
        // If the request is lost with the metadata leader, the deletion that follows answers the client.
        let reply = self.ended.get_or_insert(self.last.take().unwrap_or_default()).clone();
        let call = Call {
            account: account.clone(),
            reply,
            verb,
            kind,
            stream: name.clone(),
            rest: self.marker.id.clone(),
            payload,
        };
        ShardMessage::Submit(call).send(0, turn);
    }

    /// Lets the client of a staged restore begin its next transfer at once, instead of after a timeout.
    pub fn abandon(mut self, account: &str, turn: &mut Turn<'_>) {
        if self.step().is_some() && self.ended.is_none() {
            self.fail("the stream was deleted or has another leader");
            self.end_transfer(account, turn);
        }
    }

    /// Answers the open chunks of a transfer that leaves the stream staged, with all that it has imported.
    fn end_transfer(&mut self, account: &str, turn: &mut Turn<'_>) {
        self.is_answered = true;
        let result = match &self.decoder {
            Ok(_) => Ok(json!({ "success": true })),
            Err(reason) => Err(Error::new(codes::RESTORE_FAILED, format!("{ABORT_KIND}{reason}"))),
        };
        for reply in self.unanswered.drain(..).chain(self.last.take().or(self.ended.take())) {
            turn.answer(reply.within(account), "stream_create", result.clone());
        }
    }
}
