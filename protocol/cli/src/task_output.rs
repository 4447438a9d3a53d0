//! `ringbolt task output`, and the cutting of a byte stream into chunks.

use crate::failure::{Result, Status};
use crate::output::{self, Output, with_bytes};
use crate::task_transcript::{self, Transcript};
use clap::Args;
use ringbolt_client::tasks::{Cut, Job, OutputEvent, State, Task};
use ringbolt_client::{Error, Wait};
use ringbolt_protocol::text;
use serde_json::json;
use std::io::{self, IsTerminal};
use std::time::Duration;

/// Small enough for a server with a low `payload_bytes_max`.
const CHUNK_BYTES_MAX: usize = 2048;

#[derive(Args)]
pub struct Reading {
    /// Print only what is stored already
    #[arg(long)]
    no_follow: bool,
    /// Continue after the chunk that has this cursor in the output of --json
    #[arg(long)]
    cursor: Option<String>,
}

/// Holds back the start of a UTF-8 character until its end arrives.
#[derive(Default)]
struct Characters(Vec<u8>);

/// Stores bytes as the output of a job, in chunks that split no character.
pub struct Chunker {
    job: Job,
    characters: Characters,
}

struct Printer {
    out: Output,
    is_terminal: bool,
    is_inside_line: bool,
    /// The output continues text from an earlier command.
    is_resumed: bool,
    /// The step of the first start, if that may repeat a run before the cursor, and its starts so far.
    doubtful: Option<(u64, usize)>,
    transcript: Transcript,
}

impl Characters {
    fn push(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut whole = [&self.0, bytes].concat();
        let rest = whole.utf8_chunks().last().map_or(0, |last| last.invalid().len());
        self.0 = whole.split_off(whole.len() - rest);
        whole
    }

    fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.0)
    }
}

impl Chunker {
    pub fn new(job: &Job) -> Chunker {
        Chunker { job: job.clone(), characters: Characters::default() }
    }
}

impl io::Write for Chunker {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_BYTES_MAX);
        self.job.write(self.characters.push(&bytes[..length])).wait().map_err(unstored)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.job.write(self.characters.finish()).wait().map_err(unstored)?;
        self.job.flush().wait().map_err(unstored)
    }
}

fn unstored(error: Error) -> io::Error {
    io::Error::other(format!("cannot store the output: {error}"))
}

impl Reading {
    pub async fn run(self, task: &Task, out: Output) -> Result {
        let output = task.output(self.cursor.as_deref())?;
        let mut printer = Printer {
            out,
            is_terminal: io::stdout().is_terminal(),
            is_inside_line: false,
            is_resumed: self.cursor.is_some_and(|cursor| !cursor.is_empty()),
            doubtful: None,
            transcript: Transcript::new(),
        };
        let mut is_live = false;
        let ended = loop {
            match output.next_within(if is_live { Duration::MAX } else { Duration::ZERO }).await {
                Ok(Some(event)) => printer.print(event, output.kept())?,
                // A request that waits also outlasts an outage, and meets any other error again.
                Err(_) if !is_live && !self.no_follow => is_live = true,
                Ok(None) | Err(Error::TimedOut) => break Ok(()),
                Err(error) => break Err(error),
            }
            if is_live {
                printer.transcript.flush()?;
            }
        };
        printer.transcript.flush()?;
        printer.end_line()?;
        ended?;
        if let Some((step, starts)) = printer.doubtful
            && may_have_more_starts(task, step, starts).await?
        {
            printer.transcript.mark_withdrawn_text();
        }
        match output.state() {
            Some(State::Canceled) => Err(Error::TaskCanceled.into()),
            Some(State::Failed) => {
                // A viewer may lack the permission to read the status.
                let why = task.status().await.ok().and_then(|status| status.why());
                let why = why.map(|why| format!(": {why}")).unwrap_or_default();
                Err(Status::Failed.because(format!("the task failed{why}")))
            }
            _ => printer.transcript.check(),
        }
    }
}

/// Whether the whole output starts a step more often than its part after the cursor has. A cursor does not
/// name its step, and a job that was handed back runs again under the number of its attempt.
async fn may_have_more_starts(task: &Task, wanted: u64, known: usize) -> Result<bool> {
    let output = task.output(None)?;
    let (mut starts, mut follows_gap) = (0, false);
    loop {
        match output.next_within(Duration::ZERO).await {
            Ok(Some(OutputEvent::Start { step, .. })) if step == wanted => {
                starts += 1;
                if starts > known || follows_gap {
                    return Ok(true);
                }
            }
            Ok(Some(event)) => follows_gap = event == OutputEvent::Cut(Cut::Expired),
            Ok(None) | Err(Error::TimedOut) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

impl Printer {
    /// A terminal and JSON show where an attempt starts, so the transcript gets none of their text.
    fn record(&mut self, event: &OutputEvent, kept: u64) -> Result {
        let is_plain = !self.out.json && !self.is_terminal;
        match *event {
            OutputEvent::Chunk(ref chunk) => self.transcript.push(if is_plain { &chunk.data } else { b"" }),
            OutputEvent::Cut(cut) => self.transcript.cut(cut),
            OutputEvent::Start { generation, step, attempt } => {
                if is_plain && self.is_resumed && !self.transcript.has_step() {
                    let may_be_new_step = step > 1 && (generation, attempt, kept) == (1, 1, 0);
                    match may_be_new_step {
                        true => self.doubtful = Some((step, 0)),
                        false => self.transcript.mark_withdrawn_text(),
                    }
                }
                if let Some((_, starts)) = self.doubtful.as_mut().filter(|(own, _)| *own == step) {
                    *starts += 1;
                }
                self.transcript.start(step, kept)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn print(&mut self, event: OutputEvent, kept: u64) -> Result {
        self.record(&event, kept)?;
        let (object, note) = match event {
            OutputEvent::Chunk(chunk) if self.out.json => {
                let object = json!({ "event": "chunk", "cursor": chunk.cursor });
                return self.out.line(&with_bytes(object, "data", &chunk.data), "");
            }
            OutputEvent::Chunk(chunk) if !self.is_terminal || chunk.data.is_empty() => return Ok(()),
            OutputEvent::Chunk(chunk) => {
                self.is_inside_line = !chunk.data.ends_with(b"\n");
                return output::write(text::lines(chunk.text().as_bytes()));
            }
            OutputEvent::Start { generation, step, attempt } => {
                let mut object =
                    json!({ "event": "start", "generation": generation, "step": step, "attempt": attempt });
                object["kept"] = kept.into();
                let mut note = format!("Generation {generation}, step {step}, attempt {attempt}");
                if kept > 0 {
                    note += &format!(", continuing after chunk {kept} of this step");
                }
                (object, note)
            }
            OutputEvent::Cut(cut) => (
                json!({ "event": "cut", "reason": cut.to_string() }),
                format!("Output is missing here: {}", task_transcript::describe(cut)),
            ),
            _ => return Ok(()),
        };
        if self.out.json {
            return self.out.line(&object, "");
        }
        self.end_line()?;
        self.out.note(note);
        Ok(())
    }

    fn end_line(&mut self) -> Result {
        if std::mem::take(&mut self.is_inside_line) { output::write("\n") } else { Ok(()) }
    }
}
