//! The writes that the operator has allowed.

use clap::Args;
use ringbolt_cli::failure::{Result, Status};
use ringbolt_protocol::headers::RESULT;
use ringbolt_protocol::subject::{Pattern, Subject, overlap};

#[derive(Args)]
#[command(next_help_heading = "Writes (none by default; each flag can be repeated)")]
pub struct Allowed {
    /// Allow calling agents and submitting, cancelling or retrying tasks by these capabilities, such as
    /// 'translate' or '>'
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    allow_call: Vec<String>,
    /// Allow sending answers, such as approvals, and other signals to the tasks of these capabilities
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    allow_signal: Vec<String>,
    /// Allow deleting the tasks of these capabilities for good, with their descendants in any capability
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    allow_delete: Vec<String>,
    /// Allow requests and prompts to these subjects, such as the endpoints of NATS services
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    allow_request: Vec<String>,
    /// Allow publishing to these subjects
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    allow_publish: Vec<String>,
    /// Allow replaying the dead letters of these subjects
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    pub allow_replay: Vec<String>,
}

fn pattern(text: &str) -> std::result::Result<String, String> {
    Pattern::new(text.as_bytes()).map(|_| text.to_owned()).map_err(|error| error.to_string())
}

impl Allowed {
    /// The patterns of a tool, or `None` if the tool only reads.
    pub fn scope(&self, tool: &str) -> Option<&[String]> {
        match tool {
            "agent_call" | "task_submit" | "task_cancel" | "task_retry" => Some(&self.allow_call),
            "task_signal" | "task_answer" => Some(&self.allow_signal),
            "task_delete" => Some(&self.allow_delete),
            "request" | "agent_prompt" => Some(&self.allow_request),
            "publish" => Some(&self.allow_publish),
            "dead_letter_replay" => Some(&self.allow_replay),
            _ => None,
        }
    }

    /// Whether a tool may use a subject, or at least one subject of a pattern. A leading wildcard does not
    /// match `$` subjects, or `>` would allow deleting streams.
    pub fn reaches(&self, tool: &str, pattern: &str) -> bool {
        let allows = |one: &String| overlap(one, pattern) && one.starts_with('$') == pattern.starts_with('$');
        self.scope(tool).unwrap_or_default().iter().any(allows)
    }

    pub fn check(&self, tool: &str, subject: &str) -> Result {
        Subject::new(subject.as_bytes()).map_err(|error| Status::Usage.because(error).about(subject))?;
        if self.reaches(tool, subject) {
            return Ok(());
        }
        let scope = self.scope(tool).unwrap_or_default();
        let rule = if subject.starts_with('$') { " (a leading wildcard excludes $ subjects)" } else { "" };
        Err(Status::Usage
            .because(format!("{subject} is not allowed: {tool} may use {}{rule}", scope.join(" "))))
    }

    /// The server publishes a job's outcome to the subject in `Ringbolt-Result`, so that is a write too.
    /// It removes the other `Ringbolt-` headers that name subjects.
    pub fn check_header(&self, name: &str, value: &str) -> Result {
        // The server also finds the name after control characters that some clients take for a line break.
        if value.contains(&format!("{RESULT}:")) {
            return Err(Status::Usage.because(format!("{RESULT} is not allowed in the value of {name}")));
        }
        if !name.eq_ignore_ascii_case(RESULT) {
            return check_nats_header(name);
        }
        self.check("publish", value).or_else(|_| self.check("request", value)).map_err(|_| {
            let rule = "the value must be a subject that publish or request may use";
            Status::Usage.because(format!("{name}: {value} is not allowed: {rule}"))
        })
    }
}

/// Other `Nats-` headers can purge a stream or make the server publish to another subject.
fn check_nats_header(name: &str) -> Result {
    match name.to_ascii_lowercase().strip_prefix("nats-") {
        Some(rest) if rest != "msg-id" && !rest.starts_with("expected-") => Err(Status::Usage.because(
            format!("{name} is not allowed: use no Nats- header but Nats-Msg-Id and Nats-Expected-*"),
        )),
        _ => Ok(()),
    }
}
