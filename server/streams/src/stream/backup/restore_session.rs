//! Takes the chunks of a `STREAM.RESTORE`, and decodes them at the pace of the stream's log.

use crate::api::backup::FINISH_KIND;
use crate::api::requests::Call;
use crate::api::restore::{ABORT_KIND, Marker};
use crate::api::subjects::Verb;
use crate::archive::decoder::Decoder;
use crate::archive::records::{Records, State};
use crate::base::time::{SECOND, Time};
use crate::context::input::Input;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::machine::snapshot::BATCH_BYTES;
use crate::machine::state::Machine;
use crate::shard_message::ShardMessage;
use serde_json::json;

/// A restore without a chunk for this long is abandoned.
const SILENCE_NANOS: u64 = 15 * SECOND;
/// Bounds a client that sends chunks without waiting for their answers.
const UNANSWERED_BYTES_MAX: usize = 32 << 20;

#[derive(Debug)]
pub struct RestoreSession {
    marker: Marker,
    /// After a failure, chunks are dropped and the last one gets the error, as with nats-server.
    decoder: Result<Decoder, String>,
    /// The senders of the chunks being decoded, and of the empty last one.
    unanswered: Vec<Reply>,
    unanswered_bytes: usize,
    last: Option<Reply>,
    /// The sender of the last chunk, once the end of the restore was requested from the catalogue.
    ended: Option<Reply>,
    received_bytes: usize,
    began: Time,
    pub deadline: u64,
}

impl RestoreSession {
    /// Returns `None` unless `STREAM.RESTORE` has created the stream.
    pub fn new(machine: &Machine, turn: &Turn<'_>) -> Option<Box<RestoreSession>> {
        let marker @ Marker { sequences: [first_seq, last_seq], .. } = Marker::of(&machine.config)?;
        let state = State { first_seq, last_seq, ..State::default() };
        let mut records = Records::new(machine.config.clone(), machine.birth.clone(), state, turn.clock.unix);
        records.supplied.clone_from(&marker.positions);
        let decoder = (machine.counters.last == 0).then(|| Decoder::new(records));
        Some(Box::new(RestoreSession {
            marker,
            decoder: decoder.ok_or_else(|| "a restart or a change of leader interrupted it".to_owned()),
            unanswered: Vec::new(),
            unanswered_bytes: 0,
            last: None,
            ended: None,
            received_bytes: 0,
            began: Time(turn.clock.unix),
            deadline: turn.clock.now + SILENCE_NANOS,
        }))
    }

    pub fn bytes(&self) -> usize {
        self.decoder.as_ref().map_or(0, Decoder::bytes)
    }

    pub fn fail(&mut self, why: &str) {
        if self.decoder.is_ok() {
            self.decoder = Err(why.to_owned());
        }
    }

    pub fn take_chunk(&mut self, id: &str, input: Input<'_>, turn: &mut Turn<'_>) {
        if id != self.marker.id || self.last.is_some() || self.ended.is_some() {
            return;
        }
        self.deadline = turn.clock.now + SILENCE_NANOS;
        self.received_bytes += input.payload.len();
        if self.unanswered_bytes > UNANSWERED_BYTES_MAX {
            self.fail("too many chunks were sent without waiting for their answers");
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

    /// The next records to import, which are none if the turn is over. Returns `None` if all input is used.
    pub fn decode(&mut self, turn: &mut Turn<'_>) -> Option<Vec<u8>> {
        let decoder = self.decoder.as_mut().ok().filter(|_| self.ended.is_none())?;
        // A step may add two records, and each must begin within the batch size.
        while decoder.records.out.len() < BATCH_BYTES / 2 {
            match decoder.step(self.last.is_some(), &mut turn.budget) {
                Ok(true) if turn.budget.is_spent() => break,
                Ok(true) => {}
                Ok(false) if decoder.records.out.is_empty() => return None,
                Ok(false) => break,
                Err(why) => {
                    self.fail(&why);
                    return None;
                }
            }
        }
        self.deadline = turn.clock.now + SILENCE_NANOS;
        Some(std::mem::take(&mut decoder.records.out))
    }

    /// Call this when all input is used. It asks for more, or ends the restore once the log `is_applied`.
    pub fn conclude(&mut self, machine: &Machine, is_applied: bool, turn: &mut Turn<'_>) {
        let (account, name) = (&machine.birth.account, &machine.config.name);
        if std::mem::take(&mut self.unanswered_bytes) > 0 || self.last.is_some() {
            self.unanswered.drain(..).for_each(|reply| turn.confirm_ack(reply.within(account)));
            self.deadline = turn.clock.now + SILENCE_NANOS;
        }
        if turn.clock.now >= self.deadline {
            self.fail("the transfer has stalled");
        } else if self.last.is_none() || !is_applied {
            return;
        }
        self.deadline = turn.clock.now + SILENCE_NANOS;
        let (verb, kind, payload) = match &self.decoder {
            Ok(_) => (
                Verb::Update,
                FINISH_KIND.to_owned(),
                self.marker.final_config(&machine.config).to_string().into(),
            ),
            Err(why) => {
                turn.host
                    .log(true, format_args!("stream {name:?} of account {account:?}: {ABORT_KIND}{why}"));
                (Verb::Delete, format!("{ABORT_KIND}{why}"), Vec::new())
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
        let [account, stream, rest] = [account, name, &self.marker.id].map(String::clone);
        ShardMessage::Submit(Call { account, reply, verb, kind, stream, rest, payload }).send(0, turn);
    }
}
