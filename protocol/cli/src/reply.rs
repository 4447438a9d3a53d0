//! `ringbolt reply`.

use crate::failure::{Result, Status};
use crate::handover::Holding;
use crate::input::Payload;
use crate::messaging::Listener;
use crate::output::{Lines, Output, message_json};
use crate::program::{self, Failed};
use clap::Args;
use ringbolt_client::{Client, Headers, Message};
use ringbolt_protocol::text;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::flag;
use std::cell::RefCell;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

/// Half of what Linux allows for one variable.
const VARIABLE_BYTES_MAX: usize = 64 << 10;

#[derive(Args)]
pub struct Reply {
    #[command(flatten)]
    listener: Listener,
    #[command(flatten)]
    body: Payload,
    /// Answer with the payload of the request
    #[arg(long, conflicts_with_all = ["payload", "file"])]
    echo: bool,
    /// Answer with the output of a shell command, which reads the request from standard input. An exit status
    /// other than 0 sends a service error, or fails the job
    #[arg(long, value_name = "PROGRAM", conflicts_with_all = ["payload", "file", "echo"])]
    command: Option<String>,
}

/// Runs `--command`. A signal ends a running program before it ends this one.
struct Runner {
    command: String,
    is_idle: Arc<AtomicBool>,
    is_interrupted: Arc<AtomicBool>,
}

/// The payload of a reply, or the reason for an error.
type Answer = std::result::Result<Vec<u8>, Failed>;

impl Reply {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let runner = self.command.map(Runner::new).transpose()?;
        let fixed = if self.echo || runner.is_some() { None } else { Some(self.body.read(client, out)?) };
        let answer = async |request: &Message, holding: &mut Holding<'_>, lines: &mut Lines| {
            lines.message(|| message_json(request), &request.subject, request, false)?;
            lines.flush()?;
            let answered = match &runner {
                Some(runner) if request.view().response(b"").is_ok() => {
                    match runner.run(request, holding, client, out)? {
                        Ok(output) => client.respond(request, output).await.map(drop),
                        Err(failed) => {
                            out.note(format!("The command failed: {}", failed.reason));
                            refuse(request, &failed, client).await
                        }
                    }
                }
                _ => client.respond(request, fixed.as_deref().unwrap_or(&request.payload)).await.map(drop),
            };
            let answered = answered.and(client.flush().await);
            // One bad request must not stop the service.
            Ok(answered.inspect_err(|error| out.note(format!("Not answered: {error}"))).is_ok())
        };
        self.listener.listen(client, out, answer).await
    }
}

impl Runner {
    fn new(command: String) -> Result<Runner> {
        // With the `nats` command these insert the request's text, which a shell would run.
        if ["{{Request}}", "{{.Request}}", "{{0}}", "{{1}}", "{{2}}"]
            .iter()
            .any(|text| command.contains(text))
        {
            return Err(Status::Usage.because(
                r#"--command has no templates: use "$NATS_REQUEST_SUBJECT" and "$NATS_REQUEST_BODY""#,
            ));
        }
        let runner = Runner { command, is_idle: Arc::new(true.into()), is_interrupted: Arc::default() };
        for signal in [SIGINT, SIGTERM] {
            flag::register(signal, runner.is_interrupted.clone())
                .and_then(|_| flag::register_conditional_default(signal, runner.is_idle.clone()))
                .map_err(|error| Status::Failed.because(error))?;
        }
        Ok(runner)
    }

    fn run(
        &self,
        request: &Message,
        holding: &mut Holding<'_>,
        client: &Client,
        out: Output,
    ) -> Result<Answer> {
        let is_late = || request.deadline().is_some_and(|deadline| deadline < SystemTime::now());
        if is_late() {
            return Ok(Err(Failed {
                reason: "the deadline of the request has passed".into(),
                is_final: false,
                errors: String::new(),
                delay: None,
            }));
        }
        let mut shell = program::shell(&self.command);
        shell.env("NATS_REQUEST_SUBJECT", &request.subject).env_remove("NATS_REQUEST_BODY");
        if request.payload.len() <= VARIABLE_BYTES_MAX && !request.payload.contains(&0) {
            shell.env("NATS_REQUEST_BODY", OsStr::from_bytes(&request.payload));
        }
        self.is_idle.store(false, Ordering::SeqCst);
        holding.extend(request);
        let holding = RefCell::new(holding);
        let should_end = || {
            holding.borrow_mut().extend(request);
            is_late() || self.is_interrupted.load(Ordering::SeqCst)
        };
        // The job must not time out while the reader of standard error is behind.
        let report = |line: &[u8]| {
            while !program::await_standard_error() {
                if should_end() {
                    return;
                }
            }
            out.note(String::from_utf8_lossy(line));
        };
        let answer =
            program::run(shell, request.payload.clone(), client, report, std::io::sink(), should_end);
        self.is_idle.store(true, Ordering::SeqCst);
        if self.is_interrupted.load(Ordering::SeqCst) {
            return Err(Status::Failed.because("interrupted: the last request was not answered"));
        }
        Ok(answer)
    }
}

/// Fails a job, or answers a request with a service error.
async fn refuse(request: &Message, failed: &Failed, client: &Client) -> ringbolt_client::Result<()> {
    let Failed { reason, is_final, delay, .. } = failed;
    if request.deliveries() > 0 {
        return match is_final {
            true => client.term(request, reason).await,
            false => client.nak(request, *delay, reason).await,
        };
    }
    let mut headers = Headers::new();
    headers.append("Nats-Service-Error", &text::line(reason))?;
    headers.append("Nats-Service-Error-Code", if *is_final { "400" } else { "500" })?;
    client.send(request.view().response(b"")?.headers(&headers)).await.map(drop)
}
