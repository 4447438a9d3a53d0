//! Log setup, and the line format of nats-server.

mod journal;
mod limiter;
mod queue;

pub use journal::Journal;
pub use limiter::LogLimiter;

use crate::config::{Config, LogFormat};
use queue::{Output, Queue, Reports};
use ringbolt_protocol::text;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::time::Duration;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::reload::Handle;

/// The log of this process, once it is set up.
static QUEUE: OnceLock<Queue> = OnceLock::new();
/// How long process exit waits for queued lines.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// Starts logging with the configured output, format and filter.
pub fn set_up(config: &Config) -> io::Result<()> {
    let output = match &config.log_file {
        Some(path) => Output::file(path.clone())?,
        None => Output::standard_error()?,
    };
    let _ = QUEUE.set(Queue::start(output, REPORTS)?);
    report_panics();
    let builder = tracing_subscriber::fmt().with_env_filter(filter(&config.log)).with_target(false);
    let journal = Journal::at_standard_error().filter(|_| config.log_file.is_none());
    let line = Line { is_json: matches!(config.log_format, LogFormat::Json), journal, level: Level::INFO };
    let builder = builder.with_writer(line).with_ansi(false).with_ansi_sanitization(false);
    match config.log_format {
        LogFormat::Text => {
            let builder = builder.with_filter_reloading();
            remember(builder.reload_handle());
            builder.init();
        }
        LogFormat::Json => {
            let builder = builder.json().with_filter_reloading();
            remember(builder.reload_handle());
            builder.init();
        }
        LogFormat::Nats => {
            let builder = builder.event_format(NatsLines).with_filter_reloading();
            remember(builder.reload_handle());
            builder.init();
        }
    }
    Ok(())
}

fn filter(text: &str) -> EnvFilter {
    let filter = EnvFilter::try_new(text).unwrap_or_else(|_| EnvFilter::new("info"));
    // glommio warns when it cannot register I/O memory that the shards do not use. The other crates would log
    // every unauthenticated client, and URLs that may contain passwords.
    let quiet = ["glommio=error", "rustls=off", "ureq=off", "ureq_proto=off"];
    quiet.into_iter().flat_map(str::parse).fold(filter, EnvFilter::add_directive)
}

type ChangeFilter = Box<dyn Fn(EnvFilter) + Send + Sync>;

static CHANGE_FILTER: OnceLock<ChangeFilter> = OnceLock::new();

fn remember<S: 'static>(handle: Handle<EnvFilter, S>) {
    // Without a subscriber there is nothing to change.
    let change = move |filter| drop(handle.reload(filter));
    let _ = CHANGE_FILTER.set(Box::new(change));
}

/// Changes what is logged from now on.
pub fn change_filter(text: &str) {
    if let Some(change) = CHANGE_FILTER.get() {
        change(filter(text));
    }
}

const REPORTS: Reports = Reports {
    dropped: |lines| {
        tracing::warn!("log: {lines} lines were dropped since the start: they could not be written in time");
    },
    reopened: |result| match result {
        Ok(()) => tracing::info!("File log re-opened"),
        Err(error) => tracing::error!("cannot reopen the log file: {error}"),
    },
};

/// Reopens the file after log rotation.
pub fn reopen() {
    QUEUE.get().into_iter().for_each(Queue::reopen);
}

/// Lines that were dropped since the start.
pub fn lines_dropped() -> u64 {
    QUEUE.get().map_or(0, Queue::dropped)
}

/// Waits a bounded time for queued lines. Call this before the process exits.
pub fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush(FLUSH_TIME_MAX);
    }
}

/// Sends panic messages to the log, because a direct write to standard error could block forever.
fn report_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = Backtrace::capture();
        tracing::error!("{panic}");
        if backtrace.status() == BacktraceStatus::Captured {
            for frame in backtrace.to_string().lines() {
                tracing::error!("{frame}");
            }
        }
        flush();
    }));
}

/// Writes to the log queue, which drops and counts lines that do not fit. Each write is one event. It is
/// escaped here, so that no caller can pass on a client's text unescaped.
#[derive(Clone, Copy, Debug)]
struct Line {
    is_json: bool,
    journal: Option<Journal>,
    level: Level,
}

impl Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(queue) = QUEUE.get() {
            let event = bytes.strip_suffix(b"\n").unwrap_or(bytes);
            let mut line = match str::from_utf8(event) {
                Ok(document) if self.is_json => text::json(document).into_owned(),
                _ => text::line(event),
            };
            line.insert_str(0, self.journal.map_or("", |journal| journal.prefix(self.level)));
            line.push('\n');
            queue.push(line.as_bytes());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Line {
    type Writer = Line;

    fn make_writer(&'a self) -> Line {
        *self
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> Line {
        Line { level: *metadata.level(), ..*self }
    }
}

/// `[pid] 2026/01/31 12:00:00.000000 [INF] message`.
struct NatsLines;

impl<S, N> FormatEvent<S, N> for NatsLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let time = time.trim_end_matches('Z').replace('-', "/").replace('T', " ");
        let level = match *event.metadata().level() {
            Level::ERROR => "ERR",
            Level::WARN => "WRN",
            Level::INFO => "INF",
            Level::DEBUG => "DBG",
            Level::TRACE => "TRC",
        };
        let mut line = Fields::default();
        event.record(&mut line);
        writeln!(writer, "[{}] {time} [{level}] {}{}", std::process::id(), line.message, line.fields)
    }
}

/// The message, then the fields.
#[derive(Default)]
struct Fields {
    message: String,
    fields: String,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.message = format!("{value:?}"),
            name => self.fields += &format!(" {name}={value:?}"),
        }
    }
}
