//! Predicts whether a backup fits, so that a restore does not delete streams and then fail.
//!
//! The rules are those of `engine::admission`, `engine::task_overrun` and the catalogue. Where the outcome
//! depends on a placement or on compression, it assumes the worst.

use super::file::{Reader, Section, size_of_message};
use super::session::{Server, call_api};
use super::survey::{BY_HAND, Node, is_current_on, own_capacity, survey};
use crate::base::task_protocol;
use crate::config::metadata_records::satisfies;
use crate::config::stream::Storage;
use crate::machine::snapshot::Record;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// By kind of storage: its name in the API, and that of the server's limit.
const KINDS: [(&str, &str); 2] = [("memory", "max_memory_store"), ("storage", "max_file_store")];
/// The overrun is this fraction of the limit, or one message if that is more.
const OVERRUN_DIVISOR: u64 = 4;

/// What one replica of a stream takes.
#[derive(Clone, Copy)]
struct Footprint<'a> {
    account: &'a str,
    kind: usize,
    replicas: u64,
    bytes: u64,
    /// More than `bytes` if the backup has messages that were removed while it was written.
    peak_bytes: u64,
    /// The stream's `max_bytes`, or 0.
    reserved: u64,
    /// The info of a stream that exists, or null.
    info: &'a Value,
    /// The tags that the nodes of a restored stream need.
    tags: &'a [String],
}

impl Footprint<'_> {
    /// Whether the deletion of the stream is sure to free bytes on this node.
    fn is_on(&self, Node { capacity, .. }: &Node) -> bool {
        !capacity.is_clustered || is_current_on(&self.info["cluster"], &capacity.node)
    }

    fn may_come_to(&self, Node { capacity, tags, .. }: &Node) -> bool {
        !capacity.is_clustered || capacity.limits[self.kind] != Some(0) && satisfies(tags, self.tags)
    }
}

/// The sums for the streams under one limit.
#[derive(Default)]
struct Demand {
    freed: u64,
    bytes: u64,
    peak_bytes: u64,
    freed_reservations: u64,
    reservations: u64,
}

struct Change<'a> {
    deleted: Vec<Footprint<'a>>,
    /// In the order in which they are filled.
    restored: Vec<Footprint<'a>>,
}

impl Change<'_> {
    /// The functions say how many replicas of a deleted and of a restored stream count.
    fn demand(
        &self,
        deleted: impl Fn(&Footprint<'_>) -> u64,
        restored: impl Fn(&Footprint<'_>) -> u64,
    ) -> Demand {
        let add = |sum: u64, copies: u64, bytes: u64| sum.saturating_add(copies.saturating_mul(bytes));
        let mut demand = Demand::default();
        for stream in &self.deleted {
            demand.freed = add(demand.freed, deleted(stream), stream.bytes);
            demand.freed_reservations = add(demand.freed_reservations, deleted(stream), stream.reserved);
        }
        for stream in &self.restored {
            let copies = restored(stream);
            demand.peak_bytes = demand.peak_bytes.max(add(demand.bytes, copies, stream.peak_bytes));
            demand.bytes = add(demand.bytes, copies, stream.bytes);
            demand.reservations = add(demand.reservations, copies, stream.reserved);
        }
        demand
    }
}

/// One limit of an account or of a node.
struct Limit {
    name: String,
    bytes: u64,
    overrun: u64,
    used: u64,
    reserved: u64,
}

impl Limit {
    fn check(&self, demand: &Demand) -> Result<(), String> {
        let Limit { name, bytes, overrun, .. } = self;
        let others = self.used.saturating_sub(demand.freed);
        let room = bytes.saturating_add(*overrun).saturating_sub(others);
        let unreserved = bytes.saturating_sub(self.reserved.saturating_sub(demand.freed_reservations));
        let problem = if demand.peak_bytes > room {
            format!("the backup may need {} bytes, but {name} leaves {room}", demand.peak_bytes)
        } else if demand.reservations > unreserved {
            let reserved = demand.reservations;
            format!("the backup reserves {reserved} bytes with max_bytes, but {name} leaves {unreserved}")
        } else {
            return Ok(());
        };
        let advice = format!("raise that limit of {bytes} bytes, or restore fewer streams; {BY_HAND}");
        Err(format!("{problem}; nothing was changed: {advice}"))
    }
}

/// Fails if `sections` would exceed a limit. `replaced` has the info of each of their streams that exists.
pub(super) fn check(
    server: &mut dyn Server,
    reader: &mut Reader<'_>,
    sections: &[Section],
    replaced: &[(&Section, Value)],
) -> Result<(), String> {
    let own = own_capacity(server)?;
    let deleted = replaced.iter().map(|(section, info)| existing(&section.account, info)).collect();
    let restored = sections.iter().map(|section| saved(reader, section, !own.is_clustered));
    let change = Change { deleted, restored: restored.collect::<Result<_, _>>()? };
    let mut overruns = [0; 2];
    for account in BTreeSet::from_iter(sections.iter().map(|section| &*section.account)) {
        let is_of_tasks = |one: &Section| one.account == account && one.name == task_protocol::STREAM;
        let mut api = |call: &str| call_api(server, account, call, &json!({}));
        let has_tasks = sections.iter().any(is_of_tasks)
            || api(&format!("STREAM.INFO.{}", task_protocol::STREAM))?["error"].is_null();
        let info = api("INFO")?;
        for (kind, growth) in overruns.iter_mut().enumerate() {
            *growth +=
                check_account(&change, (account, &info), kind, has_tasks.then_some(own.payload_bytes_max))?;
        }
    }
    survey(server, &own, sections, &|node| {
        (0..KINDS.len()).try_for_each(|kind| check_node(&change, node, kind, overruns[kind]))?;
        check_disk(&change, node)
    })
}

fn existing<'a>(account: &'a str, info: &'a Value) -> Footprint<'a> {
    let config = &info["config"];
    let storage = if config["storage"] == "memory" { Storage::Memory } else { Storage::File };
    let bytes = info["state"]["bytes"].as_u64().unwrap_or(0);
    let replicas = config["num_replicas"].as_u64().unwrap_or(1);
    let reserved = config["max_bytes"].as_u64().unwrap_or(0);
    Footprint {
        account,
        kind: storage as usize,
        replicas,
        bytes,
        peak_bytes: bytes,
        reserved,
        info,
        tags: &[],
    }
}

fn saved<'a>(
    reader: &mut Reader<'_>,
    section: &'a Section,
    is_standalone: bool,
) -> Result<Footprint<'a>, String> {
    let config = &section.config;
    let kind = config.storage as usize;
    let (bytes, peak_bytes) = match section.last_removed {
        0 => (section.copied_bytes[kind], section.copied_bytes[kind]),
        _ => measure(reader, section)?,
    };
    let replicas = if is_standalone { 1 } else { config.num_replicas.max(1) as u64 };
    let reserved = config.max_bytes.max(0) as u64;
    let (info, tags) = (&Value::Null, &config.placement.tags);
    Ok(Footprint { account: &section.account, kind, replicas, bytes, peak_bytes, reserved, info, tags })
}

/// The size of a stream at the end of its restore, and its largest size before.
fn measure(reader: &mut Reader<'_>, section: &Section) -> Result<(u64, u64), String> {
    let mut removable = BTreeMap::new();
    let (mut bytes, mut peak_bytes) = (0, 0);
    reader.visit(section, |record| match record {
        Record::Message { sequence, message, .. } => {
            let size = size_of_message(section.config.storage, message);
            removable.extend((sequence <= section.last_removed).then_some((sequence, size)));
            bytes += size;
            peak_bytes = peak_bytes.max(bytes);
        }
        Record::Remove(sequence) => bytes -= removable.remove(&sequence).unwrap_or(0),
        Record::Trim(first) => {
            let kept = removable.split_off(&first);
            bytes -= std::mem::replace(&mut removable, kept).into_values().sum::<u64>();
        }
        _ => {}
    })?;
    Ok((bytes, peak_bytes))
}

/// Returns the change of the account's overrun. Only an account with tasks has one, and for such an account
/// `message_bytes` is the size of the largest message.
fn check_account(
    change: &Change<'_>,
    (account, info): (&str, &Value),
    kind: usize,
    message_bytes: Option<u64>,
) -> Result<i128, String> {
    let (word, _) = KINDS[kind];
    let tiers = match info["tiers"].as_object() {
        Some(tiers) => {
            Vec::from_iter(tiers.iter().map(|(name, tier)| (name.trim_start_matches('R').parse().ok(), tier)))
        }
        None => vec![(None, info)],
    };
    let mut growth = 0;
    for (tier, info) in tiers {
        let Some(bytes) = info["limits"][format!("max_{word}")].as_u64() else { continue };
        let copies = |stream: &Footprint<'_>| {
            let is_in_tier = tier.is_none_or(|replicas: u64| replicas == stream.replicas);
            if stream.account == account && stream.kind == kind && is_in_tier { stream.replicas } else { 0 }
        };
        // A tier states its limit and its reservations for one replica.
        let scaled = |bytes: u64| bytes.saturating_mul(tier.unwrap_or(1));
        let bytes = scaled(bytes);
        let replicas = change.restored.iter().map(copies).max().unwrap_or(0);
        let overrun = message_bytes.map_or(0, |message| (bytes / OVERRUN_DIVISOR).max(replicas * message));
        let used = info[word].as_u64().unwrap_or(0);
        let reserved = info[format!("reserved_{word}")].as_u64().map_or(0, scaled);
        let name = format!("max_{word} of account {account:?}");
        let demand = change.demand(copies, copies);
        Limit { name, bytes, overrun, used, reserved }.check(&demand)?;
        if message_bytes.is_some() {
            let excess = |used: u64| i128::from(used.saturating_sub(bytes).min(bytes));
            growth += excess(used.saturating_sub(demand.freed) + demand.peak_bytes) - excess(used);
        }
    }
    Ok(growth)
}

/// A restored stream counts on every node that may get a replica of it.
fn check_node(change: &Change<'_>, node: &Node, kind: usize, overrun_growth: i128) -> Result<(), String> {
    let capacity = &node.capacity;
    let Some(bytes) = capacity.limits[kind] else { return Ok(()) };
    let mut demand = change.demand(
        |stream| u64::from(stream.kind == kind && stream.is_on(node)),
        |stream| u64::from(stream.kind == kind && stream.may_come_to(node)),
    );
    // The reservations are those of the whole cluster, and any that stays may be on this node.
    let reserved = capacity.reserved[kind].try_into().unwrap_or(u64::MAX);
    demand.freed_reservations =
        change.demand(|stream| u64::from(stream.kind == kind), |_| 0).freed_reservations;
    // The growth is that of all nodes together, so an increase need not be this node's.
    let growth = if capacity.is_clustered { overrun_growth.min(0) } else { overrun_growth };
    let overrun = u64::try_from(i128::from(capacity.overruns[kind]) + growth).unwrap_or(0);
    let name = format!("{} of server {:?}", KINDS[kind].1, capacity.node);
    Limit { name, bytes, overrun, used: capacity.stored[kind], reserved }.check(&demand)
}

/// Like [`check_node`], for the free space of its disk. A replicated memory stream has files too. The files
/// of a compressed stream may have any size up to that of its messages.
fn check_disk(change: &Change<'_>, node: &Node) -> Result<(), String> {
    let Some(free) = node.free_disk_bytes else { return Ok(()) };
    let has_files = |stream: &Footprint<'_>| stream.kind == Storage::File as usize || stream.replicas > 1;
    let is_compressed = |stream: &Footprint<'_>| stream.info["config"]["compression"] == "s2";
    let demand = change.demand(
        |stream| u64::from(has_files(stream) && stream.is_on(node) && !is_compressed(stream)),
        |stream| u64::from(has_files(stream) && stream.may_come_to(node)),
    );
    let (needed, room, name) = (demand.peak_bytes, free.saturating_add(demand.freed), &node.capacity.node);
    if needed <= room {
        return Ok(());
    }
    let problem =
        format!("the backup may need {needed} bytes, but the disk of server {name:?} leaves {room}");
    Err(format!("{problem}; nothing was changed: free disk space, or restore fewer streams; {BY_HAND}"))
}
