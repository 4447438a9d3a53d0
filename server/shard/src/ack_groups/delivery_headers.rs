//! Adds the reply and delivery count headers to a retained message. The last large result is cached, because
//! many groups may hold the same message.

use crate::message::retained::Task;
use bytes::Bytes;
use ringbolt_protocol::headers;
use smallvec::SmallVec;

/// Headers and body, and the length of the headers.
pub type Whole = (Bytes, u32);

#[derive(Debug)]
pub struct Rewritten {
    /// Compared by address, which cannot be reused while this reference exists.
    payload: Bytes,
    header_bytes: u32,
    reply: Option<Box<[u8]>>,
    attempts: u16,
    pub whole: Whole,
}

impl Rewritten {
    pub fn of(task: &Task) -> Rewritten {
        let mut whole = Vec::new();
        let header_bytes = append_to(task, &mut whole);
        Rewritten {
            payload: task.payload.clone(),
            header_bytes: task.header_bytes,
            reply: task.reply.clone(),
            attempts: task.attempts,
            whole: (whole.into_boxed_slice().into(), header_bytes),
        }
    }

    pub fn is_of(&self, task: &Task) -> bool {
        std::ptr::eq(&*self.payload, &*task.payload)
            && (self.header_bytes, self.attempts) == (task.header_bytes, task.attempts)
            && self.reply == task.reply
    }
}

/// Whether the next delivery of a message changes its headers.
pub fn is_needed(task: &Task) -> bool {
    task.attempts > 0 || task.reply.is_some() || task.has_origin
}

/// Appends the message for its next delivery. Returns the header length.
pub fn append_to(task: &Task, out: &mut Vec<u8>) -> u32 {
    let (block, rest) = task.parts();
    let count = (task.attempts > 0).then(|| task.attempts.saturating_add(1).to_string());
    let reply = task.reply.as_deref().map(|reply| (headers::REPLY, reply));
    let count = count.as_ref().map(|count| (headers::DELIVERIES, count.as_bytes()));
    let origin = task.has_origin.then_some((headers::PUBLISHER, &b""[..]));
    let lines: SmallVec<[(&str, &[u8]); 3]> = reply.into_iter().chain(count).chain(origin).collect();
    headers::with(block, &lines, out);
    let header_bytes = out.len() as u32;
    out.reserve_exact(rest.len());
    out.extend_from_slice(rest);
    header_bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::Nanos;
    use crate::collections::slot_map::Key;
    use crate::message::{Message, Payload, Publication};

    #[test]
    fn the_cache_needs_the_same_payload_reply_and_count() {
        let task = |payload: &Bytes, reply: &[u8], deliveries| {
            let payload = Payload::Shared(payload);
            let publication = Publication { payload, reply: Some(reply), deliveries, ..Publication::EMPTY };
            Task::of(&Message { subject: "a", publication: &publication }, Key::NOTHING, Nanos(0))
        };
        let [one, other] = [b"one", b"two"].map(|text| Bytes::copy_from_slice(text));
        let last = Rewritten::of(&task(&one, b"r", 1));
        assert_eq!(last.whole.0, "NATS/1.0\r\nRingbolt-Reply: r\r\nRingbolt-Deliveries: 2\r\n\r\none");
        assert!(last.is_of(&task(&one, b"r", 1)));
        let others =
            [task(&other, b"r", 1), task(&one.slice(..2), b"r", 1), task(&one, b"s", 1), task(&one, b"r", 2)];
        assert!(!others.iter().any(|task| last.is_of(task)));
    }
}
