//! The JetStream API request that each native stream operation stands for. Permissions, rate limits and
//! service imports apply to that request, and subscribers of its subject receive it.

use ringbolt_protocol::headers::{self, EXPECTED_STREAM, MESSAGE_ID};
use ringbolt_protocol::native::streams::{Operation, StreamRequest};
use ringbolt_streams::{NativeBody, REPLICAS_HEADER, is_name};

/// Limit on the total length of the names and subjects in one request.
const TEXTS_BYTES_MAX: usize = 4096;

/// The message that a request stands for.
pub struct ApiRequest {
    pub subject: String,
    pub header_bytes: usize,
    pub whole: Vec<u8>,
}

pub fn api_request(
    request: &StreamRequest<'_>,
    inbox: Option<&str>,
    is_clustered: bool,
    needs_json: impl FnOnce(&str) -> bool,
) -> Result<ApiRequest, &'static str> {
    let StreamRequest { operation, stream, consumer, subject, wait_nanos, .. } = *request;
    if stream.len() + consumer.len() + subject.len() + request.message_id.len() > TEXTS_BYTES_MAX {
        return Err("the names and subjects of the request exceed 4096 bytes");
    }
    let needs_consumer = matches!(operation, Operation::Consume | Operation::Fetch);
    let plain = |subject, body: &str| Ok(ApiRequest { subject, header_bytes: 0, whole: body.into() });
    let mut body = NativeBody(StreamRequest { headers: b"", payload: b"", ..*request });
    let subject = match operation {
        Operation::Publish => return Ok(publish(request)),
        Operation::Ack => return plain(subject.to_owned(), "+ACK"),
        Operation::Nak => return plain(subject.to_owned(), &format!("-NAK {}ns", wait_nanos.min(1 << 62))),
        Operation::Progress => return plain(subject.to_owned(), "+WPI"),
        Operation::Term => return plain(subject.to_owned(), "+TERM"),
        _ if inbox.is_none() => return Err("this operation needs an inbox"),
        _ if !is_name(stream) || !is_name(consumer) && (needs_consumer || !consumer.is_empty()) => {
            return Err("a stream or consumer name must be one token without *, > or slashes");
        }
        Operation::Create => format!("$JS.API.STREAM.CREATE.{stream}"),
        Operation::Delete if consumer.is_empty() => {
            return plain(format!("$JS.API.STREAM.DELETE.{stream}"), "");
        }
        Operation::Delete => return plain(format!("$JS.API.CONSUMER.DELETE.{stream}.{consumer}"), ""),
        Operation::Consume | Operation::Replay | Operation::Watch => {
            // A native client publishes to no subject with wildcards.
            let filter = if subject.contains(['*', '>']) { "" } else { subject };
            let names: Vec<&str> =
                [stream, consumer, filter].into_iter().take_while(|name| !name.is_empty()).collect();
            // A consumer in memory ends with its leader, and a native client would not notice.
            (body.0.payload, body.0.memory) = (inbox.unwrap_or_default().as_bytes(), !is_clustered);
            format!("$JS.API.CONSUMER.CREATE.{}", names.join("."))
        }
        Operation::Fetch => format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}"),
        Operation::Last => return plain(format!("$JS.API.DIRECT.GET.{stream}.{subject}"), ""),
        _ => return Err("unknown stream operation"),
    };
    let mut whole = Vec::new();
    if operation == Operation::Create {
        whole.extend(format!("NATS/1.0\r\n{REPLICAS_HEADER}: auto\r\n\r\n").bytes());
    }
    let header_bytes = whole.len();
    whole.extend(if needs_json(&subject) { body.to_json().to_string().into() } else { body.to_bytes() });
    Ok(ApiRequest { subject, header_bytes, whole })
}

fn publish(request: &StreamRequest<'_>) -> ApiRequest {
    let (sequence, mut whole) = (request.sequence.to_string(), Vec::new());
    let expected = |expects| if expects { sequence.as_bytes() } else { b"" };
    let mut lines = vec![
        (EXPECTED_STREAM, request.stream.as_bytes()),
        (MESSAGE_ID, request.message_id.as_bytes()),
        ("Nats-Expected-Last-Sequence", expected(request.expects_last)),
        ("Nats-Expected-Last-Subject-Sequence", expected(request.expects_last_of_subject)),
    ];
    lines.retain(|(_, value)| !value.is_empty());
    if lines.len() + request.headers.len() > 0 {
        headers::with(request.headers, &lines, &mut whole);
    }
    let header_bytes = whole.len();
    whole.extend_from_slice(request.payload);
    ApiRequest { subject: request.subject.to_owned(), header_bytes, whole }
}
