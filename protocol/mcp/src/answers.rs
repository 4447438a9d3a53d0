//! Keeps long payloads, and streamed answers while they arrive, so that a model can read them in pages.

use crate::reply::{self, Outcome, PAYLOAD_BYTES, Problem};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;

/// The largest payload that a server can allow.
const KEPT_BYTES_MAX: usize = 64 << 20;
const KEPT_MAX: usize = 256;

/// An answer that its readers can wait for.
pub type Shared = watch::Sender<Answer>;

#[derive(PartialEq)]
pub enum State {
    Working,
    Completed,
    Failed(String),
}

pub struct Answer {
    pub bytes: Vec<u8>,
    pub state: State,
    /// The agent's unanswered questions, newest first.
    pub questions: Vec<Value>,
    /// Ends a reader's wait, once for each question.
    pub has_new_question: bool,
    pub attachments: Vec<Value>,
    pub read_at: Instant,
    is_text: bool,
}

pub struct Answers {
    kept: Mutex<BTreeMap<String, Shared>>,
    next_id: AtomicU64,
}

impl Answer {
    pub fn new(bytes: Vec<u8>, state: State) -> Shared {
        Shared::new(Answer {
            is_text: str::from_utf8(&bytes).is_ok(),
            bytes,
            state,
            questions: Vec::new(),
            has_new_question: false,
            attachments: Vec::new(),
            read_at: Instant::now(),
        })
    }

    fn check_offset(&self, offset: usize) -> Outcome<()> {
        let reason = if offset > self.bytes.len() {
            format!("beyond the answer's {} bytes", self.bytes.len())
        } else if self.is_text && reply::is_inside_character(&self.bytes, offset) {
            "inside a character".to_owned()
        } else {
            return Ok(());
        };
        Err(Problem(format!("offset {offset} is {reason}: use the next_offset of the previous page")))
    }

    fn has_page_at(&self, offset: usize) -> bool {
        self.state != State::Working || self.has_new_question || self.bytes.len() >= offset + PAYLOAD_BYTES
    }

    fn page(&self, id: &str, offset: usize) -> Value {
        let mut fields = match &self.state {
            State::Working => json!({ "state": "working" }),
            State::Completed => json!({ "state": "completed" }),
            State::Failed(error) => json!({ "state": "failed", "error": error }),
        };
        for (name, list) in [("questions", &self.questions), ("attachments", &self.attachments)] {
            if !list.is_empty() {
                fields[name] = list.as_slice().into();
            }
        }
        let (mut page, length) = reply::page(fields, &self.bytes[offset..], self.is_text);
        page["answer_id"] = id.into();
        page["payload_bytes"] = self.bytes.len().into();
        if offset + length < self.bytes.len() || self.state == State::Working {
            page["next_offset"] = (offset + length).into();
        }
        page
    }
}

impl Answers {
    pub fn new() -> Answers {
        // An id from before a restart of this program must not name another answer.
        let micros = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        Answers { kept: Mutex::default(), next_id: AtomicU64::new(micros as u64) }
    }

    /// Adds the start of a payload to a result, and keeps the payload if there is more.
    pub fn first_page(&self, fields: Value, payload: &[u8]) -> Value {
        let (mut page, length) = reply::page(fields, payload, str::from_utf8(payload).is_ok());
        page["payload_bytes"] = payload.len().into();
        if length < payload.len() {
            page["answer_id"] = self.keep(Answer::new(payload.to_vec(), State::Completed)).into();
            page["next_offset"] = length.into();
        }
        page
    }

    /// Returns the answer's id. To stay within the limits, drops the ended answers read least recently.
    pub fn keep(&self, answer: Shared) -> String {
        let mut kept = self.kept();
        let mut bytes: usize = kept.values().chain([&answer]).map(|one| one.borrow().bytes.len()).sum();
        while bytes > KEPT_BYTES_MAX || kept.len() >= KEPT_MAX {
            let ended = kept.iter().filter(|(_, one)| one.borrow().state != State::Working);
            let Some((id, oldest)) = ended.min_by_key(|(_, one)| one.borrow().read_at) else { break };
            bytes = bytes.saturating_sub(oldest.borrow().bytes.len());
            let id = id.clone();
            kept.remove(&id);
        }
        let id = format!("a{:x}", self.next_id.fetch_add(1, Ordering::Relaxed));
        kept.insert(id.clone(), answer);
        id
    }

    /// Returns a page. If the answer is still arriving, waits for a full page, a question or the end.
    pub async fn read(&self, id: &str, offset: usize, wait: Duration) -> Outcome<Value> {
        let answer = self.kept().get(id).cloned().ok_or_else(|| {
            Problem(format!("answer {id} is not kept: newer ones replaced it, or this program restarted"))
        })?;
        answer.borrow().check_offset(offset)?;
        answer.send_modify(|answer| answer.read_at = Instant::now());
        let mut changes = answer.subscribe();
        drop(tokio::time::timeout(wait, changes.wait_for(|answer| answer.has_page_at(offset))).await);
        answer.send_modify(|answer| answer.has_new_question = false);
        Ok(answer.borrow().page(id, offset))
    }

    /// Removes the question that a message to this subject answers, if there is one.
    pub fn settle_question(&self, subject: &str) {
        for answer in self.kept().values() {
            answer.send_modify(|answer| answer.questions.retain(|one| one["reply_subject"] != subject));
        }
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<String, Shared>> {
        self.kept.lock().expect("no holder panics")
    }
}
