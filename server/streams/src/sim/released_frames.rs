//! Tests that the values which nodes send each other keep their encoding, so that different versions can
//! share a cluster.
//!
//! A line of the fixture has a kind, the release's bytes in hexadecimal, and the value as JSON. A renamed
//! field or variant needs a `#[serde(alias)]`, which postcard ignores.

use crate::api::backup;
use crate::base::disk::Operation;
use crate::base::error::Result;
use crate::base::frame;
use crate::base::group_protocol::{GroupRequest, MemberNotice, QueuePatch};
use crate::base::node::{Lane, NodeId};
use crate::base::settings::AccountLimits;
use crate::cluster::wire::{Advertisement, Message, RaftMessage};
use crate::config::metadata_records::MetadataRecord;
use crate::context::content::Content;
use crate::context::host::{Address, Asker, Host, Incident, Incoming, Outgoing, Reach, StreamId};
use crate::context::input::Input;
use crate::context::network::{ITEM_HEAD_BYTES, Network, open_frame, take_item};
use crate::context::reply::{Client, Ingress, Reply};
use crate::engine::StreamFigures;
use crate::machine::command::Command;
use crate::machine::snapshot::Record;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt::Debug;

const FRAMES: &str = concat!(
    include_str!("fixtures/0.2.0/frames.txt"),
    include_str!("fixtures/0.3.0/frames.txt"),
    include_str!("fixtures/0.4.0/frames.txt"),
    include_str!("fixtures/0.5.0/frames.txt"),
    include_str!("fixtures/0.6.0/frames.txt")
);

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

fn from_hexadecimal(text: &str) -> Vec<u8> {
    let byte = |start| u8::from_str_radix(&text[start..start + 2], 16).expect("hexadecimal");
    (0..text.len()).step_by(2).map(byte).collect()
}

/// Returns the current encoding if it, or the decoding of the released bytes, differs.
fn difference<'a, T: Debug + Serialize + Deserialize<'a>>(
    json: &'a str,
    released: &'a [u8],
) -> Option<String> {
    let value: T = serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"));
    let encoded = frame::encode(&value);
    // The release ignores bytes after a heartbeat, so later versions may put optional fields there.
    let is_heartbeat = json.starts_with(r#"{"Beat""#);
    let release_can_read = encoded == released || is_heartbeat && encoded.starts_with(released);
    let can_read_release =
        postcard::from_bytes::<T>(released).is_ok_and(|read| format!("{read:?}") == format!("{value:?}"));
    (!release_can_read || !can_read_release).then(|| hexadecimal(&encoded))
}

#[test]
fn released_values_keep_their_encoding() {
    let mut changed = Vec::new();
    for line in FRAMES.lines() {
        let (kind, rest) = line.split_once(' ').expect("a kind");
        let (bytes, json) = rest.split_once(' ').expect("bytes");
        let bytes = &from_hexadecimal(bytes);
        let current = match kind {
            "message" => difference::<Message<'_>>(json, bytes),
            "advertisement" => difference::<Advertisement>(json, bytes),
            "output" => difference::<(Address<'_>, Outgoing<'_>, Content<'_>)>(json, bytes),
            "command" => difference::<(u64, Command<'_>)>(json, bytes),
            "metadata" => difference::<MetadataRecord>(json, bytes),
            "snapshot" => difference::<Record<'_>>(json, bytes),
            "group-request" => difference::<GroupRequest>(json, bytes),
            "member-notice" => difference::<MemberNotice>(json, bytes),
            "backup-request" => difference::<backup::Request<'_>>(json, bytes),
            "backup-answer" => difference::<Result<backup::Answer<'_>>>(json, bytes),
            "gossip-header" => difference::<foca::Header<(NodeId, u64)>>(json, bytes),
            "gossip-member" => difference::<foca::Member<(NodeId, u64)>>(json, bytes),
            _ => panic!("unknown kind {kind}"),
        };
        if let Some(current) = current {
            changed.push(format!("{kind} {current} {json}"));
        }
    }
    assert!(FRAMES.lines().count() > 100);
    assert!(changed.is_empty(), "these values are now encoded as follows:\n{}\n", changed.join("\n"));
}

/// These values travel as JSON. They may gain members, but a node would miss a renamed one without an error.
#[test]
fn released_json_keeps_its_members() {
    fn assert_contains(actual: &Value, released: &Value) {
        match released.as_object() {
            Some(members) => members.iter().for_each(|(name, value)| assert_contains(&actual[name], value)),
            None => assert_eq!(actual, released),
        }
    }
    let released: Value = serde_json::from_str(include_str!("fixtures/0.5.0/members.json")).expect("JSON");
    let figures = StreamFigures::deserialize(&released["figures"]).expect("figures");
    let patch = QueuePatch::deserialize(&released["patch"]).expect("a patch");
    assert_contains(&json!({ "figures": figures, "patch": patch }), &released);
}

/// JSON cannot express a map whose keys are tuples.
#[test]
fn released_handover_keeps_its_encoding() {
    let copier = (StreamId { volume: 2, number: 3 }, "a".to_owned());
    let command = Command::Handover(vec![1], [(copier, 4)].into());
    assert_eq!(hexadecimal(&frame::encode(&command)), "0e0101010203016104");
}

#[test]
fn released_raft_kinds_keep_their_numbers() {
    let numbers = |has_kind: fn(&RaftMessage<'_>) -> bool| -> Vec<u8> {
        let message = |kind| [kind, 1, 2, 0, 1, 0, 0, 0, 0, 0, 0, 0];
        (0..9).filter(|&kind| has_kind(&postcard::from_bytes(&message(kind)).expect("valid"))).collect()
    };
    assert_eq!(numbers(|message| message.is_append()), [0]);
    assert_eq!(numbers(|message| message.is_heartbeat()), [2]);
    assert_eq!(numbers(|message| message.is_heartbeat_response()), [3]);
    assert_eq!(numbers(|message| message.is_campaign()), [4, 6]);
}

/// A host that only collects frames.
#[derive(Default)]
struct Frames(Vec<Vec<u8>>);

impl Host for Frames {
    fn send(&mut self, _: Address<'_>, _: Outgoing<'_>) {}

    fn reach(&mut self, _: Address<'_>) -> Reach {
        Reach::Nobody
    }

    fn steps(&mut self) -> usize {
        0
    }

    fn listen(&mut self, _: &str, _: &str, _: StreamId, _: bool) {}

    fn tell(&mut self, _: u16, _: &[u8]) {}

    fn disk(&mut self, _: Operation) {}

    fn slow_down(&mut self, _: Asker, _: usize) {}

    fn allowance(&mut self, _: &str) -> Option<AccountLimits> {
        None
    }

    fn report(&mut self, _: Incident, _: std::fmt::Arguments<'_>) {}

    fn send_to_node(&mut self, _: NodeId, _: Lane, frame: Vec<u8>) {
        self.0.push(frame);
    }
}

#[test]
fn released_frame_keeps_its_head_and_items() {
    const GROUP: u64 = (1 << 63) + 5;
    let released =
        from_hexadecimal(concat!("01", "0201000000000000", "0500000000000080", "03000000", "070304"));
    let message = Message::Leads { term: 3, tenure: 4 };
    let mut network = Network::default();
    let mut frames = Frames::default();
    network.view.cluster = 0x102;
    network.push(NodeId(1), Lane::Control, GROUP, &message, &mut frames);
    network.flush(&mut frames);
    assert_eq!(frames.0, [&released[..]]);

    let (cluster, mut items) = open_frame(&released).expect("a known version");
    let (group, item) = take_item(&mut items).expect("an item");
    assert_eq!((cluster, group, &item[ITEM_HEAD_BYTES..]), (0x102, GROUP, &frame::encode(&message)[..]));
    assert!(items.is_empty());
}

#[test]
fn released_reply_subject_of_a_remote_client_keeps_its_prefix() {
    let subject = "\x01\x02\0\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\0\0inbox";
    let asker = Asker { shard: 0x8001, ..Asker::default() };
    let client = Client {
        requester: Asker { shard: 1, ..Asker::default() },
        ingress: Some(Ingress { node: NodeId(0x101), interest_due: 3 }),
    };

    let released = frame::encode(&(asker, subject));
    let reply: Reply = postcard::from_bytes(&released).expect("a reply");
    assert_eq!((reply.client, &*reply.subject), (client, "inbox"));
    assert_eq!(frame::encode(&reply), released);

    let released = frame::encode(&Incoming { asker, subject: " a", reply: subject, ..Incoming::default() });
    let input: Input<'_> = postcard::from_bytes(&released).expect("a message");
    assert_eq!((input.client, input.reply), (client, "inbox"));
    assert_eq!((input.subject, input.has_stored_subject), ("a", true));
    assert_eq!(frame::encode(&input), released);
}
