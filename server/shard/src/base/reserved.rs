//! Reserved subjects, and the restrictions on clients of both dialects.

use super::task_requests::is_task_request;
use ringbolt_protocol::mqtt::sparkplug;
use ringbolt_streams::task_protocol;

/// Gateway prefixes that nats-server reserves, and that of MQTT stores.
const KEPT: [&[u8]; 3] = [b"_GR_.", b"$GR.", MQTT_PEERS.as_bytes()];
/// The prefix under which servers announce their MQTT stores, and the subject of their requests and answers.
pub const MQTT_PEERS: &str = "$MQTT.ringbolt.peers.";
pub const MQTT_FRAMES: &str = "$MQTT.ringbolt.peers.frame";
/// The prefix of dead letters, followed by the reason and the original subject.
pub const DEAD_LETTERS: &str = "$DLQ.";
/// Bounds the work of a permission check.
const DEAD_LETTER_LEVELS_MAX: usize = 8;
/// The prefix of the server's advisories.
const EVENTS: &str = "$EVENTS.";
/// The system prefix, and the parts of it that only the server publishes to.
const SYSTEM: &[u8] = b"$SYS.";
const SYSTEM_EVENTS: [&[u8]; 3] = [b"$SYS.ACCOUNT.", b"$SYS.SERVER.", b"$SYS.AUDIT."];
/// The subject of auth callout requests.
pub const CALLOUT: &str = "$SYS.REQ.USER.AUTH";
/// The prefix of the server's reply subjects.
pub const SERVER_INBOX: &str = "$SYS._INBOX.";
/// The prefix of ack subjects. A responder must not be tricked into acknowledging by replying.
pub const ACKNOWLEDGEMENTS: &[u8] = b"$JS.ACK.";
pub const ACKNOWLEDGEMENT_PATTERN: &str = "$JS.ACK.>";
/// How the name of a capability's queue begins, within the subject of an acknowledgement.
const TASK_QUEUE_TOKEN: &str = ".GROUP_task-";
/// The prefix of service reply subjects. Clients may publish to them but not use them as replies.
pub const SERVICE_REPLIES: &str = "_R_.";
/// The prefix of the subjects by which leaf nodes detect loops.
pub const LOOP_PREFIX: &str = "$LDS.";

/// The name and the rest of `$JS.NAME.API.REST`.
pub fn split_api_prefix(subject: &str) -> Option<(&str, &str)> {
    let (name, rest) = subject.strip_prefix("$JS.")?.split_once('.')?;
    Some((name, rest.strip_prefix("API.")?))
}

/// Whether a subject belongs to the JetStream API of any domain, or to that of tasks.
pub fn is_api_request(subject: &str) -> bool {
    subject.starts_with("$JS.API.") || split_api_prefix(subject).is_some() || is_task_request(subject)
}

/// Whether the streams of some server would take a message for a request.
pub fn is_stream_request(subject: &str) -> bool {
    let Some(rest) = subject.strip_prefix("$JS.") else { return is_task_request(subject) };
    ["API.", "ACK.", "FC.", "SNAPSHOT."].iter().any(|kind| rest.starts_with(kind))
        || split_api_prefix(subject).is_some()
}

/// Whether a subject is that of a task's event or of a dead letter.
#[inline]
pub fn may_show_task(subject: &str) -> bool {
    subject.starts_with(task_protocol::EVENTS) || subject.starts_with(DEAD_LETTERS) || is_task_input(subject)
}

/// Whether a message writes a task's record or answers its job. Both kinds carry results.
pub fn is_task_input(subject: &str) -> bool {
    subject.starts_with(task_protocol::RECORDS)
        || subject.as_bytes().starts_with(ACKNOWLEDGEMENTS) && subject.contains(TASK_QUEUE_TOKEN)
}

/// Whether publishing to a subject is refused, or the server may listen there.
#[inline]
pub fn is_special(subject: &[u8]) -> bool {
    let may_match = matches!(subject, [b'_', b'G', ..] | [b'$', ..]);
    debug_assert!(may_match || !is_refused_or_system(subject), "the fast check missed a subject");
    may_match && is_refused_or_system(subject)
}

#[cold]
#[inline(never)]
fn is_refused_or_system(subject: &[u8]) -> bool {
    is_refused(subject) || is_below(subject, SYSTEM) && !is_bridge_state(subject)
}

/// Whether this is the ordinary subject on which an MQTT bridge reports its connection.
fn is_bridge_state(subject: &[u8]) -> bool {
    let name = subject.strip_prefix(b"$SYS.broker.connection.").and_then(|rest| rest.strip_suffix(b".state"));
    name.is_some_and(|name| !name.contains(&b'.'))
}

/// Whether publishing to a subject is refused.
#[cold]
pub fn is_refused(subject: &[u8]) -> bool {
    KEPT.iter().any(|kept| is_below(subject, kept)) || is_server_only(subject)
}

/// Whether the server alone publishes to a subject.
pub fn is_server_only(subject: &[u8]) -> bool {
    is_below(subject, DEAD_LETTERS.as_bytes())
        || is_below(subject, ringbolt_streams::GROUPS.as_bytes())
        || is_below(subject, EVENTS.as_bytes())
        || SYSTEM_EVENTS.iter().any(|prefix| is_below(subject, prefix))
        || subject == CALLOUT.as_bytes()
        || subject == ringbolt_streams::mqtt_protocol::SUBJECT.as_bytes()
}

/// Whether `is_denied` holds for the subject, or for the original subject of a dead letter or a Sparkplug
/// certificate. A durable group makes dead letters of dead letters, and those count as denied beyond a few
/// levels.
#[inline]
pub fn denies_subject_or_original(subject: &str, is_denied: impl Fn(&str) -> bool) -> bool {
    let mut subject = subject;
    for _ in 0..DEAD_LETTER_LEVELS_MAX {
        if is_denied(subject) {
            return true;
        }
        match subject.strip_prefix(DEAD_LETTERS).and_then(|rest| rest.split_once('.')) {
            Some((_reason, original)) => subject = original,
            None => return sparkplug::birth_of(subject).is_some_and(is_denied),
        }
    }
    true
}

/// Whether a subject is forbidden as a reply subject.
#[inline]
pub fn refuses_reply(reply: &[u8]) -> bool {
    let may_match = matches!(reply, [b'_', b'R' | b'G', ..] | [b'$', ..]);
    debug_assert!(may_match || !is_refused_reply(reply), "the fast check missed a subject");
    may_match && is_refused_reply(reply)
}

#[cold]
fn is_refused_reply(reply: &[u8]) -> bool {
    is_refused_or_system(reply)
        || is_below(reply, ACKNOWLEDGEMENTS)
        || is_below(reply, task_protocol::REQUESTS.as_bytes())
        || reply.starts_with(SERVICE_REPLIES.as_bytes())
}

/// Whether a subject is forbidden as the destination of a message trace.
pub fn refuses_reports(subject: &[u8]) -> bool {
    refuses_interning(subject)
}

/// Whether interning a subject is forbidden, because publishes to it must be recognised by their text.
#[inline]
pub fn refuses_interning(subject: &[u8]) -> bool {
    is_special(subject) || is_below(subject, ACKNOWLEDGEMENTS)
}

fn is_below(subject: &[u8], prefix: &[u8]) -> bool {
    subject.len() > prefix.len() && subject.starts_with(prefix)
}
