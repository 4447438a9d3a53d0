//! The side of `ringbolt job` that runs in the worker. Its socket is abstract, so it needs no writable
//! directory and leaves nothing behind. It serves only the worker's own user.

use crate::failure::{Failure, Result, Status};
use crate::job::{self, Action, DATA_BYTES_MAX, Request};
use crate::output::{json_line, result_json, with_bytes};
use crate::task_output::Chunker;
use ringbolt_client::tasks::{Job, State, Wake};
use ringbolt_client::{Bytes, Wait};
use rustix::net::sockopt::socket_peercred;
use rustix::process::geteuid;
use serde_json::json;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct JobSocket {
    name: String,
    runs: Mutex<BTreeMap<String, Arc<Run>>>,
}

/// A job whose program is running.
pub struct Run {
    token: String,
    job: Job,
    state: Mutex<Bytes>,
    /// The request that ends the program. It gets no answer, so that the program cannot go on meanwhile.
    ending: OnceLock<(Ending, UnixStream)>,
}

pub enum Ending {
    Suspend(Bytes, Wake),
    Pause { time: Duration, tenant_only: bool },
    Decline,
    Reject { reason: String, children: Vec<String> },
}

enum Answer {
    Print(Vec<u8>),
    End(Ending),
}

impl JobSocket {
    pub fn new() -> Arc<JobSocket> {
        Arc::new(JobSocket { name: format!("ringbolt-{}", random_name()), runs: Mutex::default() })
    }

    /// Serves requests until the process exits.
    pub fn listen(self: Arc<Self>) -> io::Result<()> {
        let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&self.name)?)?;
        let accept = move || {
            for socket in listener.incoming() {
                if socket.and_then(|socket| self.clone().admit(socket)).is_err() {
                    thread::sleep(ACCEPT_RETRY_DELAY);
                }
            }
        };
        thread::Builder::new().spawn(accept).map(drop)
    }

    /// Lets the program act for the job, until `remove`.
    pub fn add(&self, job: &Job, program: &mut Command) -> Arc<Run> {
        let state = Mutex::new(job.state().cloned().unwrap_or_default());
        let run = Arc::new(Run { token: random_name(), job: job.clone(), state, ending: OnceLock::new() });
        program.env(job::VARIABLE, format!("{}/{}", self.name, run.token));
        lock(&self.runs).insert(run.token.clone(), run.clone());
        run
    }

    pub fn remove(&self, run: &Run) {
        lock(&self.runs).remove(&run.token);
    }

    fn admit(self: Arc<Self>, socket: UnixStream) -> io::Result<()> {
        if socket_peercred(&socket)?.uid != geteuid() {
            respond(&socket, Err(Status::Failed.because("the worker runs as another user")));
            return Ok(());
        }
        thread::Builder::new().spawn(move || self.serve(socket)).map(drop)
    }

    fn serve(&self, socket: UnixStream) {
        match self.answer(&mut BufReader::new(&socket)) {
            Ok((_, Answer::Print(data))) => respond(&socket, Ok(data)),
            // The first ending counts.
            Ok((run, Answer::End(ending))) => drop(run.ending.set((ending, socket))),
            Err(failure) => respond(&socket, Err(failure)),
        }
    }

    fn answer(&self, input: &mut impl BufRead) -> Result<(Arc<Run>, Answer)> {
        let mut line = String::new();
        input.take(DATA_BYTES_MAX).read_line(&mut line).map_err(failed)?;
        let request: Request = serde_json::from_str(&line)
            .map_err(|error| format!("the worker is another version of ringbolt: {error}"))?;
        let run = lock(&self.runs).get(&request.token).filter(|run| run.ending().is_none()).cloned();
        let run = run.ok_or_else(|| Status::Failed.because("the job has ended"))?;
        let answer = run.perform(request, input)?;
        Ok((run, answer))
    }
}

impl Run {
    pub fn ending(&self) -> Option<&Ending> {
        self.ending.get().map(|(ending, _)| ending)
    }

    fn perform(&self, Request { action, json, bytes, .. }: Request, input: &mut impl Read) -> Result<Answer> {
        let job = &self.job;
        let data = bytes.map(|bytes| read_data(input, bytes)).transpose()?;
        let (object, text) = match action {
            Action::Write { .. } => {
                let mut chunker = Chunker::new(job);
                io::copy(input, &mut chunker).and_then(|_| chunker.flush()).map_err(failed)?;
                (json!({ "cut": job.output_cut().map(|cut| cut.to_string()) }), Bytes::new())
            }
            Action::State => {
                let state = lock(&self.state).clone();
                (with_bytes(json!({}), "state", &state), state)
            }
            Action::Received => {
                let signal =
                    job.received().ok_or(Status::NotFound.because("no signal has woken this step"))?;
                let object = json!({ "name": signal.name, "number": signal.number });
                (with_bytes(object, "data", &signal.data), signal.data.clone())
            }
            Action::Checkpoint { .. } => {
                let mut state = lock(&self.state);
                let data = data.unwrap_or_default();
                job.checkpoint(&data).wait()?;
                *state = data;
                (json!({}), Bytes::new())
            }
            Action::Spawn { capability, name, options, delay, .. } => {
                let options = delay.add_to(options.build()?);
                let data = data.unwrap_or_default();
                let child = match name {
                    Some(name) => job.spawn_named(&name, &capability, data, &options).wait()?,
                    None => job.spawn(&capability, data, &options).wait()?,
                };
                // The program's standard output is its result, so the id would be in the way.
                (json!({ "id": child.id(), "existed": child.existed() }), Bytes::new())
            }
            Action::Children { or_reject } => return self.children(json, or_reject),
            Action::Suspend { wake: flags, note, .. } => {
                let mut wake = Wake::new();
                wake.signal = flags.signal;
                wake.children = flags.children;
                wake.timeout = flags.length;
                wake.until = flags.until;
                wake.note = note;
                let state = data.unwrap_or_else(|| lock(&self.state).clone());
                return Ok(Answer::End(Ending::Suspend(state, wake)));
            }
            Action::Pause { time, tenant_only } => {
                return Ok(Answer::End(Ending::Pause { time, tenant_only }));
            }
            Action::Decline => return Ok(Answer::End(Ending::Decline)),
        };
        Ok(Answer::Print(if json { json_line(&object).into() } else { text.into() }))
    }

    fn children(&self, json: bool, or_reject: bool) -> Result<Answer> {
        let all = self.job.children().wait()?;
        let mut failed = all.iter().filter(|child| child.state == State::Failed && !child.deleted).peekable();
        // Only this flag names causes. An exit status does not say whether the program has replaced a child.
        if or_reject && let Some(first) = failed.peek() {
            let reason = format!("child {} failed: {}", first.id, first.why().unwrap_or_default());
            let children = failed.map(|child| child.id.clone()).collect();
            return Ok(Answer::End(Ending::Reject { reason, children }));
        }
        let mut lines = Vec::new();
        for child in all {
            match child.outcome() {
                _ if json => {
                    let mut object = result_json(&child);
                    // The server does not report these for children.
                    let members = object.as_object_mut().expect("an object");
                    members.retain(|name, _| name != "attempt" && name != "generation");
                    lines.extend(json_line(&object).bytes());
                }
                _ if child.deleted => return Err(Status::NotFound.because("a child has been deleted")),
                Some(Ok(result)) => {
                    lines.extend(result.strip_suffix(b"\n").unwrap_or(&result));
                    lines.push(b'\n');
                }
                Some(Err(error)) => return Err(Failure::from(error).about(format!("child {}", child.id))),
                None => return Err(Status::Failed.because(format!("child {} has not ended", child.id))),
            }
        }
        Ok(Answer::Print(lines))
    }
}

fn read_data(input: &mut impl Read, bytes: usize) -> Result<Bytes> {
    let mut data = Vec::new();
    if input.take(DATA_BYTES_MAX).read_to_end(&mut data).map_err(failed)? != bytes {
        return Err(Status::Failed.because("the data is incomplete"));
    }
    Ok(data.into())
}

fn respond(mut socket: &UnixStream, answer: Result<Vec<u8>>) {
    let line = json_line(&json!(answer.as_ref().err()));
    // The program may have ended.
    _ = socket.write_all(&[line.into_bytes(), answer.unwrap_or_default()].concat());
}

fn random_name() -> String {
    format!("{:016x}", RandomState::new().hash_one(()))
}

fn failed(error: io::Error) -> Failure {
    Status::Failed.because(error)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
