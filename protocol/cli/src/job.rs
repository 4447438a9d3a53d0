//! `ringbolt job`, with which a program of `task work` acts for its task. The worker does the work, so the
//! program needs no connection and no credentials.
//!
//! A request and its answer are each a line of JSON, followed by data up to the end of the stream.

use crate::failure::{Failure, Result, Status};
use crate::input::{OptionalPayload, Payload, duration, timestamp};
use crate::output::{self, Output};
use crate::task_options::{Delay, Options};
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::time::{Duration, SystemTime};

/// The name of the worker's abstract socket, a slash, and the token of the job.
pub const VARIABLE: &str = "TASK_SOCKET";
/// No server accepts more.
pub const DATA_BYTES_MAX: u64 = 64 << 20;

#[derive(Subcommand, Serialize, Deserialize)]
pub enum Action {
    /// Add to the task's stored output, as the data arrives
    Write {
        #[command(flatten)]
        #[serde(skip)]
        body: Payload,
    },
    /// Print the state of the last checkpoint or suspension
    State,
    /// Print the data of the signal that has woken the task
    Received,
    /// Store a state for later attempts
    Checkpoint {
        #[command(flatten)]
        #[serde(skip)]
        body: Payload,
    },
    /// End the program, and run it again later with this state, or else the last one
    Suspend {
        #[command(flatten)]
        #[serde(skip)]
        body: OptionalPayload,
        #[command(flatten)]
        wake: Wake,
        /// A text for people; with --signal it is a question, which only 'task answer' wakes
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
    },
    /// Submit a child task, unless an earlier attempt at this step has done so
    Spawn {
        /// The capability, such as summarize
        capability: String,
        #[command(flatten)]
        #[serde(skip)]
        body: Payload,
        /// Identifies the child within this step [default: its capability, input and key]
        #[arg(long)]
        name: Option<String>,
        #[command(flatten)]
        options: Options,
        #[command(flatten)]
        delay: Delay,
    },
    /// Print the result of each child; without --json, fail if one has none
    Children {
        /// If any child has failed, end the program and fail the task, whose retry then repeats those
        /// children
        #[arg(long)]
        or_reject: bool,
    },
    /// End the program without using an attempt, and pause the capability
    Pause {
        /// The length of the pause, up to 24h
        #[arg(value_parser = duration)]
        time: Duration,
        /// Pause only the tasks of this task's tenant
        #[arg(long)]
        #[serde(default)]
        tenant_only: bool,
    },
    /// End the program without using an attempt, and leave the task to another worker
    Decline,
}

#[derive(Args, Serialize, Deserialize)]
#[group(required = true, multiple = true)]
pub struct Wake {
    /// Wake for the signal of this name, or for any with '*'
    #[arg(long, value_name = "NAME")]
    pub signal: Option<String>,
    /// Wake when all children have ended
    #[arg(long)]
    pub children: bool,
    /// Wake after this long
    #[arg(long = "for", value_name = "TIME", value_parser = duration, conflicts_with = "until")]
    pub length: Option<Duration>,
    /// Wake at this time, such as 2027-01-31T09:00:00Z
    #[arg(long, value_name = "TIME", value_parser = timestamp)]
    pub until: Option<SystemTime>,
}

#[derive(Serialize, Deserialize)]
pub struct Request {
    pub token: String,
    pub action: Action,
    pub json: bool,
    /// The length of the data, if there is any and it is not output. A killed sender must not store half.
    pub bytes: Option<usize>,
}

impl Action {
    pub fn run(self, out: Output) -> Result {
        let variable = std::env::var(VARIABLE).unwrap_or_default();
        let Some((name, token)) = variable.split_once('/') else {
            return Err(Status::Usage.because("job commands are for the programs of 'task work --command'"));
        };
        let data = self.data(out)?;
        let bytes = data.as_ref().map(Vec::len);
        let request = Request { token: token.to_owned(), action: self, json: out.json, bytes };
        let mut source = match &request.action {
            Action::Write { body } => body.open(out)?,
            _ => Box::new(data.as_deref().unwrap_or_default()),
        };
        let unreachable = |error| Status::Connection.because(format!("cannot reach the worker: {error}"));
        let address = SocketAddr::from_abstract_name(name).map_err(unreachable)?;
        let socket = UnixStream::connect_addr(&address).map_err(unreachable)?;
        let sent = send(&request, &mut source, &socket);
        // The worker stops reading when it refuses a request, and its answer has the reason.
        _ = socket.shutdown(Shutdown::Write);
        let answer = receive(&socket).map_err(unreachable)??;
        sent.map_err(|error| Status::Failed.because(format!("cannot send the data: {error}")))?;
        output::write(answer)
    }

    fn data(&self, out: Output) -> Result<Option<Vec<u8>>> {
        let read = |body: &Payload| body.read_up_to(DATA_BYTES_MAX as usize, out);
        match self {
            Self::Checkpoint { body } | Self::Spawn { body, .. } => read(body).map(Some),
            Self::Suspend { body, .. } => body.given().as_ref().map(read).transpose(),
            _ => Ok(None),
        }
    }
}

fn send(request: &Request, data: &mut dyn Read, mut socket: &UnixStream) -> io::Result<()> {
    writeln!(socket, "{}", serde_json::to_string(request)?)?;
    io::copy(data, &mut socket).map(drop)
}

fn receive(socket: &UnixStream) -> io::Result<Result<Vec<u8>>> {
    let mut socket = BufReader::new(socket);
    let mut line = String::new();
    if socket.read_line(&mut line)? == 0 {
        return Ok(Err(Status::Failed.because("the job has ended")));
    }
    if let Some(failure) = serde_json::from_str::<Option<Failure>>(&line)? {
        return Ok(Err(failure));
    }
    let mut data = Vec::new();
    socket.read_to_end(&mut data)?;
    Ok(Ok(data))
}
