//! A request that the shard holds, and the answers that it gives itself.

use crate::base::task_requests::split_request;
use crate::streams::host::ShardHost;
use ringbolt_protocol::{decimal, headers};
use ringbolt_streams::task_protocol::{TRIAL, refusal};
use ringbolt_streams::{Address, Asker, Content, Host, Incoming, Outgoing, Response, codes};
use serde_json::Value;

/// The subject, headers and payload of a task request.
pub type TaskRequest = (String, Vec<u8>, Vec<u8>);

/// Why a request is refused.
#[derive(Clone, Debug)]
pub struct Failure {
    pub status: u16,
    /// JetStream's `err_code`, or 0.
    pub error: u16,
    pub description: String,
}

impl Failure {
    pub fn new(status: u16, description: impl Into<String>) -> Failure {
        Failure { status, error: 0, description: description.into() }
    }

    /// The refusal in the answer to a trial, which is empty after a timeout.
    pub fn of_trial(answer: &[u8]) -> Option<Failure> {
        let (status, line) = refusal_in(answer)?;
        let body = str::from_utf8(answer).ok().and_then(|text| text.split_once("\r\n\r\n"));
        let body: Value = body.and_then(|(_, body)| serde_json::from_str(body).ok()).unwrap_or_default();
        let error = body["error"]["err_code"].as_u64().unwrap_or(0) as u16;
        let description = body["error"]["description"].as_str().map_or(line, str::to_owned);
        // The setup explains a stream that only has the name, and creates nothing either.
        (error != codes::NAME_IN_USE).then_some(Failure { status: status as u16, error, description })
    }

    pub fn answer(&self, request: &Incoming<'_>, host: &mut ShardHost<'_, '_>) {
        let Failure { status, error, ref description } = *self;
        let (whole, header_bytes) = refusal(status, error, description);
        let message = Outgoing { whole: &whole, header_bytes, ..Outgoing::default() };
        answer(request, message, Response { status, error, description, ..Response::default() }, host);
    }
}

pub fn answer(
    request: &Incoming<'_>,
    message: Outgoing<'_>,
    response: Response<'_>,
    host: &mut ShardHost<'_, '_>,
) {
    if !request.reply.is_empty() {
        let to = Address { asker: Some(request.asker), ..Address::new(request.account, request.reply) };
        host.send_typed(to, message, Content::Response(response));
    }
}

/// The code in the status line of an answer, if it has one.
pub fn status_of(answer: &[u8]) -> Option<u64> {
    decimal::parse(answer.strip_prefix(b"NATS/1.0 ")?.get(..3)?, 3)
}

/// The status and the description of a refusal. An empty answer stands for a timeout.
pub fn refusal_in(answer: &[u8]) -> Option<(u64, String)> {
    if answer.is_empty() {
        return Some((503, "the request timed out".to_owned()));
    }
    let line = answer.split(|&byte| byte == b'\r').next().unwrap_or_default();
    let description = line.get("NATS/1.0 000 ".len()..).unwrap_or_default();
    Some((status_of(answer)?, String::from_utf8_lossy(description).into_owned()))
}

/// An owned [`Incoming`].
#[derive(Debug)]
pub struct HeldRequest {
    account: Box<str>,
    asker: Asker,
    subject: Box<str>,
    reply: Box<str>,
    headers: Box<[u8]>,
    payload: Box<[u8]>,
}

impl HeldRequest {
    pub fn new(request: &Incoming<'_>) -> HeldRequest {
        HeldRequest {
            account: request.account.into(),
            asker: request.asker,
            subject: request.subject.into(),
            reply: request.reply.into(),
            headers: request.headers.into(),
            payload: request.payload.into(),
        }
    }

    pub fn incoming(&self) -> Incoming<'_> {
        let HeldRequest { account, asker, subject, reply, headers, payload } = self;
        Incoming { account, asker: *asker, subject, reply, headers, payload }
    }

    pub fn verb(&self) -> &str {
        split_request(&self.subject).unwrap_or_default().0
    }

    /// A copy of a submission that stores nothing.
    pub fn trial(&self) -> TaskRequest {
        let mut block = Vec::new();
        headers::with(&self.headers, &[(TRIAL, b"true")], &mut block);
        (self.subject.to_string(), block, self.payload.to_vec())
    }

    /// Turns a `write` for which there is no stream into `cut`, with which the task's records note the loss.
    pub fn into_cut(self) -> HeldRequest {
        let subject = self.subject.replacen("write", "cut", 1).into();
        HeldRequest { subject, payload: Box::default(), ..self }
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        let texts = self.account.len() + self.subject.len() + self.reply.len();
        2 * size_of::<HeldRequest>() + texts + self.headers.len() + self.payload.len()
    }
}
