//! Before 2.15, nats-server's snapshots hold only what is on the disk of the stream's leader. This module
//! reads any other stream through the API and writes the snapshot that 2.15 would: the state, the consumers,
//! the messages and an empty entry.

use super::copy::Restore;
use super::positions::items;
use super::server::{Server, is_durable, number};
use crate::failure::Result;
use crate::output::Output;
use base64::prelude::{BASE64_STANDARD, Engine};
use minlz::Writer;
use serde_json::{Value, json};
use std::io::Write;

const BLOCK_BYTES: usize = 64 << 10;
const IN_MEMORY: &str = "writing to memory succeeds";

fn append(archive: &mut Writer<Vec<u8>>, time: i64, sequence: u64, [name, headers, payload]: [&[u8]; 3]) {
    // postcard writes the same varints as Go.
    let head =
        postcard::to_stdvec(&(name.len(), time, sequence, headers.len(), payload.len())).expect(IN_MEMORY);
    archive.write_all(&[&head, name, headers, payload].concat()).expect(IN_MEMORY);
}

/// Whether a snapshot of the source would lack the stream's messages or one of its durable consumers.
pub fn is_needed<'a>(source: &Server, stream: &Value, consumers: impl Iterator<Item = &'a Value>) -> bool {
    let leader = &stream["cluster"]["leader"];
    let is_missing = |consumer: &Value| {
        let cluster = &consumer["cluster"];
        let is_on_leader = cluster["leader"].is_null()
            || cluster["leader"] == *leader
            || items(&cluster["replicas"]).any(|replica| replica["name"] == *leader);
        consumer["config"]["mem_storage"] == true || !is_on_leader
    };
    let mut durables = consumers.filter(|consumer| is_durable(consumer));
    let is_incomplete = stream["config"]["storage"] == "memory" || durables.any(is_missing);
    is_incomplete && !source.client.is_server_compatible(2, 15, 0)
}

pub async fn copy(
    [source, target]: &[Server; 2],
    name: &str,
    info: &Value,
    replicas: Option<u8>,
    out: Output,
) -> Result {
    let (mut consumers, mut state) = (source.consumers(name).await?, info["state"].clone());
    consumers.retain(|_, consumer| is_durable(consumer));
    state["consumer_count"] = consumers.len().into();
    let mut archive = Writer::with_block_size(Vec::new(), BLOCK_BYTES);
    archive.write_all(b"NATSARC1").expect(IN_MEMORY);
    append(&mut archive, 0, 0, [b"state.json", b"", state.to_string().as_bytes()]);
    for (name, consumer) in consumers {
        // The API does not show which messages above the ack floor are unacknowledged.
        let resumes_at = if number(&consumer["num_ack_pending"]) > 0 { "ack_floor" } else { "delivered" };
        let position = json!({ "delivered": consumer[resumes_at], "ack_floor": consumer["ack_floor"] });
        let saved = json!({ "config": consumer["config"], "state": position }).to_string();
        append(&mut archive, 0, 0, [format!("consumers/{name}").as_bytes(), b"", saved.as_bytes()]);
    }
    let (restore, mut next) = (Restore::begin(target, name, info, replicas, out).await?, 1);
    while let Some(message) =
        source.next(name, next).await?.filter(|own| own.seq <= number(&state["last_seq"]))
    {
        let decode = |text| BASE64_STANDARD.decode(text).map_err(|error| source.failure(error));
        let parts = [message.subject.as_bytes(), &decode(&message.hdrs)?, &decode(&message.data)?];
        append(&mut archive, message.time.as_nanosecond() as i64, message.seq, parts);
        restore.write(&std::mem::take(archive.get_mut())).await?;
        next = next.max(message.seq) + 1;
    }
    append(&mut archive, 0, 0, [b""; 3]);
    archive.flush().expect(IN_MEMORY);
    restore.write(archive.get_ref()).await?;
    restore.finish().await
}
