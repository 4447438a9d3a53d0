//! Dead letters stored in streams. Their ids have the form `sACCOUNT-SEQUENCE`.

use super::shard_queries::{self, request};
use super::state::{AdminState, Response, TEXT};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringbolt_protocol::headers::{
    self, ACCEPTED, CLASS, DELIVERED, DELIVERIES, ERROR, REASON, REPLY, SUBJECT,
};
use ringbolt_shard::{DEAD_LETTERS_STREAM, REPLAY_DEAD_LETTER};
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use std::sync::mpsc::Receiver;

/// Concurrent requests.
const AT_ONCE: usize = 64;

/// A range of one account's dead letters.
pub(super) struct StoredRange {
    number: u16,
    account: String,
    sequences: RangeInclusive<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Replay,
    Purge,
}

fn at(verb: &str) -> String {
    format!("STREAM.{verb}.{DEAD_LETTERS_STREAM}")
}

/// A stream without a leader must not look like an empty one.
async fn response(answers: Receiver<Vec<u8>>) -> Result<Value, Response> {
    const NO_LEADER: u64 = 10008;
    let answer = shard_queries::response(answers).await?;
    if answer["error"]["err_code"] == NO_LEADER {
        return Err((
            503,
            TEXT,
            "stored dead letters are unavailable: the cluster has no leader for them\n".to_owned(),
        ));
    }
    Ok(answer)
}

impl StoredRange {
    fn new(state: &AdminState, number: u16, sequence: u64) -> Option<StoredRange> {
        state.info.streams.as_ref()?;
        Some(StoredRange {
            number,
            account: state.settings().account(number)?.to_owned(),
            sequences: sequence..=sequence,
        })
    }

    /// The range that contains only this id.
    pub fn named(state: &AdminState, id: &str) -> Option<StoredRange> {
        let (number, sequence) = id.strip_prefix('s')?.split_once('-')?;
        StoredRange::new(
            state,
            number.parse().ok()?,
            sequence.parse().ok().filter(|&sequence| sequence < u64::MAX)?,
        )
    }

    /// The current range of every account.
    pub async fn all(state: &AdminState) -> Result<Vec<StoredRange>, Response> {
        let (numbers, mut all) = (state.settings().account_numbers(), Vec::new());
        for some in numbers.chunks(AT_ONCE) {
            let ranges = some.iter().filter_map(|&number| StoredRange::new(state, number, 0));
            let ask =
                |range: StoredRange| (request(state, &range.account, &at("INFO"), String::new()), range);
            for (asked, range) in ranges.map(ask).collect::<Vec<_>>() {
                let last = response(asked).await?["state"]["last_seq"].as_u64();
                all.extend(last.map(|last| StoredRange { sequences: 1..=last, ..range }));
            }
        }
        Ok(all)
    }

    /// Sends one request for each of the next few sequences, or none if no dead letter is left.
    async fn next(&mut self, state: &AdminState, subject: &str) -> Result<Vec<Value>, Response> {
        let ask = |subject: &str, body: Value| request(state, &self.account, subject, body.to_string());
        let (first, last) = self.sequences.clone().into_inner();
        let found = response(ask(&at("MSG.GET"), json!({ "seq": first, "next_by_subj": ">" }))).await?;
        let (first, mut answers) = (found["message"]["seq"].as_u64().unwrap_or(last + 1), Vec::new());
        let asked: Vec<_> =
            (first..=last).take(AT_ONCE).map(|sequence| ask(subject, json!({ "seq": sequence }))).collect();
        self.sequences = first + asked.len() as u64..=last;
        for asked in asked {
            answers.push(response(asked).await?);
        }
        Ok(answers)
    }

    pub async fn list(
        mut self,
        state: &AdminState,
        max: usize,
        contents: bool,
    ) -> Result<Vec<Value>, Response> {
        let mut letters = Vec::new();
        while letters.len() < max && !self.sequences.is_empty() {
            let answers = self.next(state, &at("MSG.GET")).await?;
            letters.extend(
                answers.iter().filter_map(|answer| Some(self.to_json(answer.get("message")?, contents))),
            );
        }
        letters.truncate(max);
        Ok(letters)
    }

    /// Returns the number of dead letters affected.
    pub async fn act(mut self, state: &AdminState, action: Action) -> Result<u64, Response> {
        if action == Action::Purge && *self.sequences.start() == 1 {
            let below = json!({ "seq": self.sequences.end() + 1 }).to_string();
            let answer = response(request(state, &self.account, &at("PURGE"), below)).await?;
            return Ok(answer["purged"].as_u64().unwrap_or(0));
        }
        let subject = if action == Action::Purge { at("MSG.DELETE") } else { REPLAY_DEAD_LETTER.to_owned() };
        let mut count = 0;
        while !self.sequences.is_empty() {
            count +=
                self.next(state, &subject).await?.iter().filter(|answer| answer["success"] == true).count();
        }
        Ok(count as u64)
    }

    fn to_json(&self, message: &Value, contents: bool) -> Value {
        let encoded = ["hdrs", "data"].map(|part| message[part].as_str().unwrap_or_default());
        let [block, payload] = encoded.map(|text| STANDARD.decode(text).unwrap_or_default());
        let header = |name| headers::find(&block, name).map(String::from_utf8_lossy);
        let own = headers::without_owned(&block).unwrap_or_default();
        let mut value = json!({
            "id": format!("s{}-{}", self.number, message["seq"]), "account": self.account,
            "reason": header(REASON), "class": header(CLASS), "subject": header(SUBJECT),
            "deliveries": header(DELIVERIES).and_then(|text| text.parse::<u64>().ok()),
            "accepted": header(ACCEPTED), "delivered": header(DELIVERED), "buried": message["time"],
            "error": header(ERROR), "reply": header(REPLY), "bytes": own.len() + payload.len(),
        });
        if contents {
            (value["headers"], value["payload_base64"]) =
                (json!(String::from_utf8_lossy(&own)), json!(encoded[1]));
        }
        value
    }
}
