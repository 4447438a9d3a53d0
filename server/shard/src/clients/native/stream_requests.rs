//! The JetStream API request that each native stream operation stands for. Permissions, rate limits and
//! service imports apply to that request, and subscribers of its subject receive it.

use ringbolt_protocol::headers::{self, EXPECTED_STREAM, MESSAGE_ID};
use ringbolt_protocol::native::streams::{Operation, StreamRequest};
use ringbolt_streams::{Time, is_name};
use serde_json::{Value, json};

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
) -> Result<ApiRequest, &'static str> {
    let StreamRequest { operation, stream, consumer, subject, wait_nanos, .. } = *request;
    if stream.len() + consumer.len() + subject.len() + request.message_id.len() > TEXTS_BYTES_MAX {
        return Err("the names and subjects of the request exceed 4096 bytes");
    }
    let needs_consumer = matches!(operation, Operation::Consume | Operation::Fetch);
    let (subject, body) = match operation {
        Operation::Publish => return Ok(publish(request)),
        Operation::Ack => (subject.to_owned(), "+ACK".to_owned()),
        Operation::Nak => (subject.to_owned(), format!(r#"-NAK {{"delay":{wait_nanos}}}"#)),
        Operation::Progress => (subject.to_owned(), "+WPI".to_owned()),
        Operation::Term => (subject.to_owned(), "+TERM".to_owned()),
        _ if inbox.is_none() => return Err("this operation needs an inbox"),
        _ if !is_name(stream) || !is_name(consumer) && (needs_consumer || !consumer.is_empty()) => {
            return Err("a stream or consumer name must be one token without *, > or slashes");
        }
        Operation::Create => (format!("$JS.API.STREAM.CREATE.{stream}"), stream_of(request).to_string()),
        Operation::Delete if consumer.is_empty() => {
            (format!("$JS.API.STREAM.DELETE.{stream}"), String::new())
        }
        Operation::Delete => (format!("$JS.API.CONSUMER.DELETE.{stream}.{consumer}"), String::new()),
        Operation::Consume | Operation::Replay | Operation::Watch => {
            // A native client publishes to no subject with wildcards.
            let filter = if subject.contains(['*', '>']) { "" } else { subject };
            let names: Vec<&str> =
                [stream, consumer, filter].into_iter().take_while(|name| !name.is_empty()).collect();
            let config = consumer_of(request, inbox, is_clustered);
            let body = json!({ "stream_name": stream, "config": config });
            (format!("$JS.API.CONSUMER.CREATE.{}", names.join(".")), body.to_string())
        }
        Operation::Fetch => {
            let body = json!({
                "batch": request.messages_max.max(1), "max_bytes": request.bytes_max,
                "expires": wait_nanos, "no_wait": wait_nanos == 0,
            });
            (format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.{consumer}"), body.to_string())
        }
        Operation::Last => (format!("$JS.API.DIRECT.GET.{stream}.{subject}"), String::new()),
        _ => return Err("unknown stream operation"),
    };
    Ok(ApiRequest { subject, header_bytes: 0, whole: body.into_bytes() })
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

fn stream_of(request: &StreamRequest<'_>) -> Value {
    json!({
        "name": request.stream, "subjects": Vec::from_iter(request.subject.split_ascii_whitespace()),
        "storage": if request.memory { "memory" } else { "file" },
        "retention": if request.work_queue { "workqueue" } else { "limits" },
        "discard": if request.work_queue { "new" } else { "old" },
        "max_msgs": request.messages_max, "max_bytes": request.bytes_max, "max_age": request.wait_nanos,
        "max_msgs_per_subject": request.history, "allow_direct": true,
    })
}

fn consumer_of(request: &StreamRequest<'_>, inbox: Option<&str>, is_clustered: bool) -> Value {
    let mut config = if request.operation == Operation::Consume {
        json!({
            "durable_name": request.consumer, "ack_policy": "explicit", "ack_wait": request.wait_nanos,
            "max_deliver": request.deliveries_max, "max_ack_pending": request.messages_max,
        })
    } else {
        // A consumer in memory ends with its leader, and a native client would not notice.
        json!({ "deliver_subject": inbox, "mem_storage": !is_clustered })
    };
    config["filter_subject"] =
        json!(if request.subject.is_empty() && request.operation == Operation::Watch {
            ">"
        } else {
            request.subject
        });
    if request.sequence > 0 {
        (config["deliver_policy"], config["opt_start_seq"]) =
            (json!("by_start_sequence"), json!(request.sequence));
    }
    if request.unix_nanos > 0 {
        (config["deliver_policy"], config["opt_start_time"]) =
            (json!("by_start_time"), json!(Time(request.unix_nanos)));
    }
    if request.operation == Operation::Watch {
        config["deliver_policy"] = json!("last_per_subject");
    }
    config
}
