//! Payloads, headers and durations from arguments, files and standard input.

use crate::failure::{Failure, Result, Status};
use crate::output::Output;
use clap::{Args, ValueEnum};
use ringbolt_client::{Client, Headers, Priority, Publish};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

const DURATION_MAX: Duration = Duration::from_secs(100 * 366 * 86_400);
const BUFFER_BYTES: usize = 1 << 20;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub fn duration(text: &str) -> std::result::Result<Duration, &'static str> {
    let time = humantime::parse_duration(text).ok().filter(|time| !time.is_zero() && *time <= DURATION_MAX);
    time.ok_or("expected a positive time with a unit, such as 500ms, 5s or 7d")
}

pub fn timestamp(text: &str) -> std::result::Result<SystemTime, &'static str> {
    let time = text.parse::<jiff::Timestamp>().ok().filter(|time| *time >= jiff::Timestamp::UNIX_EPOCH);
    let time = time.map(|time| SystemTime::UNIX_EPOCH + time.as_duration().unsigned_abs());
    time.ok_or("expected a date and time with its offset, such as 2027-01-31T09:00:00Z")
}

/// A timestamp, or how long ago it was.
pub fn past_time(text: &str) -> std::result::Result<SystemTime, &'static str> {
    let time = duration(text).map(|age| SystemTime::now() - age).or_else(|_| timestamp(text));
    time.map_err(|_| "expected a time such as 2h or 2027-01-31T09:00:00Z")
}

/// Parses arguments of the form `NAME:VALUE`.
pub fn headers(arguments: &[String]) -> Result<Headers> {
    let mut headers = Headers::new();
    for header in arguments {
        let malformed = || Status::Usage.because(format!("the header '{header}' is not NAME:VALUE"));
        let (name, value) = header.split_once(':').ok_or_else(malformed)?;
        headers.append(name, value.trim())?;
    }
    Ok(headers)
}

pub fn size(text: &str) -> std::result::Result<i64, &'static str> {
    let bytes = parse_size::parse_size(text).ok().and_then(|bytes| i64::try_from(bytes).ok());
    bytes.filter(|&bytes| bytes > 0).ok_or("expected a positive size, such as 4096, 512MiB or 10GiB")
}

/// Replaces the placeholder for a message's number, in the spellings of the `nats` command.
pub fn with_count(text: &str, number: u64) -> String {
    let spellings = ["{{Count}}", "{{ Count }}", "{{.Count}}", "{{ .Count }}"];
    spellings.iter().fold(text.to_owned(), |text, placeholder| text.replace(placeholder, &number.to_string()))
}

#[derive(Args, Default)]
pub struct Payload {
    /// The data [default: standard input]
    #[arg(allow_negative_numbers = true)]
    payload: Option<OsString>,
    /// Read the data from a file
    #[arg(long, conflicts_with = "payload")]
    file: Option<PathBuf>,
}

/// Data that is often absent, and so does not default to standard input.
#[derive(Args, Default)]
pub struct OptionalPayload {
    /// The data
    #[arg(allow_negative_numbers = true)]
    payload: Option<OsString>,
    /// Read the data from a file, such as /dev/stdin
    #[arg(long, conflicts_with = "payload")]
    file: Option<PathBuf>,
}

impl OptionalPayload {
    pub fn given(&self) -> Option<Payload> {
        let is_given = self.payload.is_some() || self.file.is_some();
        is_given.then(|| Payload { payload: self.payload.clone(), file: self.file.clone() })
    }
}

impl Payload {
    pub fn read(&self, client: &Client, out: Output) -> Result<Vec<u8>> {
        self.split(false, client, out)?.next().expect("unsplit input is one payload")
    }

    /// Like `read`, without a connection.
    pub fn read_up_to(&self, bytes_max: usize, out: Output) -> Result<Vec<u8>> {
        self.payloads(false, bytes_max, out)?.next().expect("unsplit input is one payload")
    }

    /// The whole input as one payload, or else each of its lines.
    pub fn split(&self, by_line: bool, client: &Client, out: Output) -> Result<Payloads<'_>> {
        let bytes_max = client.server_info().ok_or(ringbolt_client::Error::Closed)?.payload_bytes_max;
        self.payloads(by_line, bytes_max, out)
    }

    fn payloads(&self, by_line: bool, bytes_max: usize, out: Output) -> Result<Payloads<'_>> {
        let input = BufReader::with_capacity(BUFFER_BYTES, self.open(out)?);
        Ok(Payloads { source: self, input, by_line, bytes_max, count: 0 })
    }

    pub fn open(&self, out: Output) -> Result<Box<dyn Read + '_>> {
        Ok(match (&self.payload, &self.file) {
            (Some(payload), _) => Box::new(payload.as_encoded_bytes()),
            (_, Some(path)) => Box::new(File::open(path).map_err(|why| self.unreadable(&why))?),
            (None, None) => {
                if io::stdin().is_terminal() {
                    out.note("Type the payload, then Ctrl-D");
                }
                Box::new(io::stdin().lock())
            }
        })
    }

    fn unreadable(&self, error: &io::Error) -> Failure {
        let source = self.file.as_ref().map_or("standard input".into(), |path| path.to_string_lossy());
        Status::Usage.because(format!("cannot read {source}: {error}"))
    }
}

pub struct Payloads<'a> {
    source: &'a Payload,
    input: BufReader<Box<dyn Read + 'a>>,
    by_line: bool,
    bytes_max: usize,
    count: u64,
}

impl Payloads<'_> {
    /// Whether another line is available without waiting for input.
    pub fn has_line(&self) -> bool {
        self.input.buffer().contains(&b'\n')
    }

    fn read(&mut self) -> Result<Option<Vec<u8>>> {
        let (by_line, bytes_max) = (self.by_line, self.bytes_max);
        let mut data = Vec::new();
        let mut input = self.input.by_ref().take((BYTE_ORDER_MARK.len() + bytes_max + "\r\n".len()) as u64);
        let read = if by_line { input.read_until(b'\n', &mut data) } else { input.read_to_end(&mut data) };
        read.map_err(|error| self.source.unreadable(&error))?;
        self.count += 1;
        let count = self.count;
        if by_line {
            if count == 1 && matches!(data[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
                return Err(Status::Usage.because("--lines cannot split UTF-16: convert it to UTF-8"));
            }
            if count == 1 && data.starts_with(BYTE_ORDER_MARK) {
                data.drain(..BYTE_ORDER_MARK.len());
            }
            if data.is_empty() {
                return Ok(None);
            }
            if data.pop_if(|last| *last == b'\n').is_some() {
                data.pop_if(|last| *last == b'\r');
            }
        }
        if data.len() > bytes_max {
            let what = if by_line { format!("line {count}") } else { "the payload".into() };
            return Err(Status::Usage.because(format!("{what} exceeds the server's {bytes_max} bytes")));
        }
        Ok(Some(data))
    }
}

impl Iterator for Payloads<'_> {
    type Item = Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.by_line || self.count == 0 { self.read().transpose() } else { None }
    }
}

#[derive(Clone, Copy, ValueEnum, Serialize, Deserialize)]
pub enum Lane {
    Critical,
    High,
    Normal,
    Low,
    Background,
}

impl From<Lane> for Priority {
    fn from(lane: Lane) -> Priority {
        match lane {
            Lane::Critical => Priority::Critical,
            Lane::High => Priority::High,
            Lane::Normal => Priority::Normal,
            Lane::Low => Priority::Low,
            Lane::Background => Priority::Background,
        }
    }
}

#[derive(Args)]
pub struct Outgoing {
    /// The subject, such as orders.new
    pub subject: String,
    #[command(flatten)]
    pub body: Payload,
    /// Add a header; may be repeated
    #[arg(short = 'H', long, value_name = "NAME:VALUE")]
    header: Vec<String>,
    /// Delivery priority
    #[arg(long, default_value = "normal")]
    priority: Lane,
    /// Discard the message if it is not delivered within this time
    #[arg(long, value_name = "TIME", value_parser = duration)]
    deadline: Option<Duration>,
}

impl Outgoing {
    pub fn headers(&self) -> Result<Headers> {
        headers(&self.header)
    }

    /// This message without its payload, with `{{Count}}` replaced in the subject and the headers.
    pub fn numbered(&self, number: u64) -> Outgoing {
        let fill = |text: &String| with_count(text, number);
        let (subject, header) = (fill(&self.subject), self.header.iter().map(fill).collect());
        Outgoing { subject, header, body: Payload { payload: None, file: None }, ..*self }
    }

    pub fn publish<'a>(&'a self, headers: &'a Headers, payload: &'a [u8]) -> Publish<'a> {
        let publish = Publish::new(&self.subject, payload).headers(headers).priority(self.priority.into());
        self.deadline.map_or(publish, |time| publish.deadline(SystemTime::now() + time))
    }
}
