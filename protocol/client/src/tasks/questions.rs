//! Questions and their answers. An answer names one wait of a task, so that a repeated or late answer cannot
//! approve what the task asks next.

use super::names;
use super::request::PRECONDITION_FAILED;
use super::status::{Status, state_of};
use super::task::Task;
use crate::error::{Error, Result};
use crate::session::Session;
use ringbolt_protocol::tasks::Verb;
use std::time::Duration;

/// One wait of a task for a signal.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Question {
    /// Names this wait and no other. It is safe in a URL.
    pub token: String,
    /// The name of the awaited signal, or `*` for any.
    pub signal: String,
    /// The handler's text.
    pub note: Option<String>,
    /// The step that the answer starts.
    pub step: u64,
}

/// The token, so that [`Task::answer`] takes either.
impl AsRef<str> for Question {
    fn as_ref(&self) -> &str {
        &self.token
    }
}

impl Status {
    /// Present while the task is suspended for a signal.
    pub fn question(&self) -> Option<Question> {
        let waiting = self.waiting.as_ref()?;
        Some(Question {
            token: waiting.question.clone()?,
            signal: waiting.signal.clone()?,
            note: waiting.note.clone(),
            step: self.step,
        })
    }
}

impl Task {
    /// Waits until the task is suspended for a signal, across reconnects and elections. `None` means that the
    /// task has ended.
    pub async fn question(&self) -> Result<Option<Question>> {
        self.await_question(self.tasks.longest_wait()).await
    }

    /// Like `question`, but fails with [`Error::TimedOut`] after this time.
    pub async fn question_within(&self, time: Duration) -> Result<Option<Question>> {
        self.tasks.client.timeout(time, self.await_question(time.min(self.tasks.longest_wait()))).await?
    }

    /// Sends the signal that a [`Question`], or its token, waits for. Fails with [`Error::StaleAnswer`], and
    /// stores nothing, if that wait is over.
    pub async fn answer(&self, question: impl AsRef<str>, data: impl AsRef<[u8]>) -> Result<Status> {
        self.answer_with_id(question, data, &self.tasks.client.session(Session::unique_name)).await
    }

    /// Like `answer`. A repeat with the same id succeeds without an effect, which makes a retry safe.
    pub async fn answer_with_id(
        &self,
        question: impl AsRef<str>,
        data: impl AsRef<[u8]>,
        id: &str,
    ) -> Result<Status> {
        // An unset variable in a script must not turn an answer into a signal that any wait takes.
        names::check_text("question", question.as_ref())?;
        self.learn_capability().await?;
        let request = self
            .write(Verb::Signal)?
            .payload(data.as_ref())
            .with(names::QUESTION, question.as_ref())?
            .with_name(names::SIGNAL_ID, "signal's id", Some(id))?;
        match self.tasks.ask(&request).await {
            Err(Error::Api { code: PRECONDITION_FAILED, description, .. }) => {
                Err(Error::StaleAnswer(description))
            }
            answer => Status::from_answer(&answer?),
        }
    }

    async fn await_question(&self, wait: Duration) -> Result<Option<Question>> {
        let request = self.read(Verb::Wait)?.with(names::UNTIL, "signal")?.waiting(wait)?;
        loop {
            let answer = self.tasks.keep_asking(&request).await?;
            if state_of(&answer)?.is_final() {
                return Ok(None);
            }
            let awaited = answer.headers.get(names::SIGNAL).zip(answer.headers.get(names::QUESTION));
            let Some((signal, token)) = awaited else { continue };
            return Ok(Some(Question {
                token: token.to_owned(),
                signal: names::decode(signal),
                note: answer.headers.get(names::NOTE).map(names::decode),
                step: names::ordinal(&answer, names::STEP),
            }));
        }
    }
}
