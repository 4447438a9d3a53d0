//! A task's stored output as text, with a note where a run starts or output is missing.

use super::account::{Account, encode, lines, problem};
use super::detail::run_name;
use crate::io::admin::state::Response;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use ringbolt_streams::task_protocol::{ATTEMPT, CHUNK, CURSOR, CUT, GENERATION, ID, STATE, STEP, WAIT};
use serde_json::{Value, json};

/// A response ends after so many answers, or once it has this size.
const ANSWERS_MAX: usize = 64;
const BYTES_MAX: usize = 256 << 10;

#[derive(Default)]
struct Transcript {
    parts: Vec<Value>,
    /// The output since the last note.
    bytes: Vec<u8>,
}

impl Transcript {
    fn note(&mut self, text: &str) {
        self.flush(0);
        self.parts.push(json!({ "note": text }));
    }

    /// Turns the output into a part, except for so many bytes at its end.
    fn flush(&mut self, kept: usize) {
        let rest = self.bytes.split_off(self.bytes.len() - kept);
        let bytes = std::mem::replace(&mut self.bytes, rest);
        if !bytes.is_empty() {
            self.parts.push(json!({ "lines": lines(bytes) }));
        }
    }
}

/// A chunk may end inside a character. The cursor therefore has those bytes before the protocol's cursor.
pub async fn read(account: &Account<'_>, id: &str, cursor: Option<&str>) -> Result<Value, Response> {
    let invalid = || problem(400, "cursor must be that of an earlier response");
    let (carried, cursor) = cursor.unwrap_or(".").split_once('.').ok_or_else(invalid)?;
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(carried).map_err(|_| invalid())?;
    let mut transcript = Transcript { bytes, ..Transcript::default() };
    let mut cursor = cursor.to_owned();
    let mut size = 0;
    let mut has_ended = false;
    let mut has_more = true;
    for _ in 0..ANSWERS_MAX {
        let options = [(ID, &*encode(id)), (CURSOR, &cursor), (WAIT, "0s")];
        let answer = account.send("output", "", &options)?.answer().await?;
        if answer.header(CUT) == Some("expired") {
            transcript.note("earlier output has expired");
        }
        if answer.header(CHUNK) == Some("0") {
            transcript
                .note(&run_name([GENERATION, STEP, ATTEMPT].map(|name| answer.header(name)?.parse().ok())));
        }
        transcript.bytes.extend_from_slice(&answer.body);
        match answer.header(CUT) {
            Some("limit") => transcript.note("further output was not stored: it is over the limit"),
            Some("full") => transcript.note("further output was not stored: the storage was full"),
            _ => {}
        }
        size += answer.body.len();
        has_ended = answer.header(STATE).is_some();
        has_more = !has_ended && answer.header(CHUNK).or(answer.header(CUT)).is_some();
        cursor = answer.header(CURSOR).unwrap_or(&cursor).to_owned();
        if !has_more || size >= BYTES_MAX {
            break;
        }
    }
    let last = transcript.bytes.utf8_chunks().last().filter(|_| !has_ended);
    transcript.flush(last.map_or(0, |last| last.invalid().len()));
    let cursor = format!("{}.{cursor}", BASE64_URL_SAFE_NO_PAD.encode(&transcript.bytes));
    Ok(json!({ "parts": transcript.parts, "cursor": cursor, "more": has_more, "ended": has_ended }))
}
