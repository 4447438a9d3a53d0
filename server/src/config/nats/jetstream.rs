//! The `jetstream` section of the server and of an account.

use super::context::{Context, of_flag, origin};
use super::language::{Entry, Node, Surroundings, Value};
use ringbolt_streams::AccountLimits;
use std::path::PathBuf;

const KEY: [&str; 3] = ["key", "ek", "encryption_key"];

/// The default `store_dir`.
pub fn temporary_store() -> PathBuf {
    std::env::temp_dir().join("nats")
}

pub(super) fn server(section: &Entry, context: &mut Context<'_>) {
    let Some(entries) = wanted(section, context) else { return };
    context.jetstream = Some(origin(section));
    for entry in entries {
        match entry.key.to_ascii_lowercase().as_str() {
            "enabled" | "enable" => context.jetstream = context.flag(&entry.node).then(|| origin(section)),
            "store_dir" | "store" | "storedir" => store_directory(entry, context),
            "max_memory_store" | "max_mem_store" | "max_mem" => {
                size_to("streams_memory_bytes_max", entry, context);
            }
            "max_file_store" | "max_file" => size_to("streams_file_bytes_max", entry, context),
            "sync_interval" | "sync" => match &entry.node.value {
                Value::Text(word) if ["always", "os"].contains(&word.to_lowercase().as_str()) => {
                    context.set("streams_sync", word.to_lowercase(), entry);
                }
                _ => context.time_to("streams_sync", entry),
            },
            "unique_tag" => context.text_to("cluster_unique_tag", entry),
            "domain" => context.text_to("streams_domain", entry),
            "strict" => {
                let word = if context.flag(&entry.node) { "yes" } else { "no" };
                context.set("streams_strict", word.to_owned(), entry);
            }
            "limits" => limits(&entry.node, context),
            key if (key == "cipher" || KEY.contains(&key.trim_start_matches("prev_")))
                && context.is_let_be(key) => {}
            // An empty key must cause an error, not an unencrypted store.
            key if KEY.contains(&key) => {
                context
                    .text(&entry.node)
                    .into_iter()
                    .for_each(|text| context.set("streams_key", text, entry));
            }
            "prev_key" | "prev_ek" | "prev_encryption_key" => context.text_to("streams_previous_key", entry),
            "cipher" => cipher(entry, entries, context),
            "extension_hint" => extension_hint(entry, context),
            "tpm" => context.unsupported(entry),
            "max_outstanding_catchup" => {
                context.without_effect(entry, "set cluster_catch_up_rate in the ringbolt block");
            }
            "max_buffered_size" | "max_buffered_msgs" | "request_queue_limit" | "info_queue_limit" => {
                context.without_effect(entry, "this queue has a share of the setting memory_bytes_max");
            }
            "meta_compact" | "meta_compact_size" | "meta_compact_sync" => {
                context.without_effect(entry, "the metadata keeps only the latest version of each record");
            }
            "max_concurrent_io" => context.without_effect(entry, "each shard limits its own disk operations"),
            _ => context.unknown(entry),
        }
    }
}

/// A leaf node never joins the streams of its hub, which is what `no_extend` asks for.
fn extension_hint(entry: &Entry, context: &mut Context<'_>) {
    if context.text(&entry.node).is_some_and(|hint| hint.eq_ignore_ascii_case("will_extend")) {
        context.unsupported(entry);
    }
}

fn cipher(entry: &Entry, block: &[Entry], context: &mut Context<'_>) {
    let has_key = block.iter().any(|other| KEY.contains(&other.key.to_ascii_lowercase().as_str()));
    match context.text(&entry.node).map(|text| text.to_lowercase()).as_deref() {
        None => {}
        Some(_) if !has_key => context.refuse(&entry.node, "needs a key in the same block"),
        Some("aes") => context.set("streams_cipher", "aes".to_owned(), entry),
        Some("chacha" | "chachapoly") => context.set("streams_cipher", "chacha".to_owned(), entry),
        Some(_) => context.refuse(&entry.node, "takes aes or chachapoly"),
    }
}

pub(super) fn store_directory(entry: &Entry, context: &mut Context<'_>) {
    let Some(text) = context.text(&entry.node).filter(|text| !text.is_empty()) else { return };
    if context.store_directory.replace(text.into()).is_some() {
        context.refuse(&entry.node, "is set twice: remove one");
    }
}

/// Combines the stream options of the file and the flags.
pub(super) fn settle(context: &mut Context<'_>, surroundings: &dyn Surroundings) {
    let flags = context.flags;
    let from = flags.jetstream.map_or(context.jetstream.take(), |is_on| is_on.then(|| of_flag("js")));
    let Some(from) = from.filter(|_| !context.is_let_be("jetstream")) else { return };
    context.override_own("streams_directory", flags.store_directory.is_some());
    let store = match flags.store_directory.clone().or(context.store_directory.take()) {
        Some(store) => store,
        None if surroundings.variable("RINGBOLT_STREAMS_DIRECTORY").is_some_and(|path| !path.is_empty()) => {
            return;
        }
        None => temporary_store(),
    };
    context.settings.push(("streams_directory", store.join("jetstream").display().to_string(), from));
}

pub(super) fn account(section: &Entry, context: &mut Context<'_>) -> Option<AccountLimits> {
    let mut limits = AccountLimits::NONE;
    for entry in wanted(section, context)? {
        let mut most = || context.number(&entry.node).max(-1);
        match entry.key.to_ascii_lowercase().as_str() {
            "max_memory" | "max_mem" | "mem" | "memory" => limits.max_memory = most(),
            "max_store" | "max_file" | "max_disk" | "store" | "disk" => limits.max_storage = most(),
            "max_streams" | "streams" => limits.max_streams = most(),
            "max_consumers" | "consumers" => limits.max_consumers = most(),
            "max_ack_pending" => limits.max_ack_pending = most(),
            "mem_max_stream_bytes" | "memory_max_stream_bytes" => limits.memory_max_stream_bytes = most(),
            "disk_max_stream_bytes" | "store_max_stream_bytes" => limits.storage_max_stream_bytes = most(),
            "max_bytes_required" | "max_stream_bytes" | "max_bytes" => {
                limits.max_bytes_required = context.flag(&entry.node);
            }
            "cluster_traffic" => drop(context.text(&entry.node)),
            _ => context.unknown(entry),
        }
    }
    Some(limits)
}

/// The entries of a section, or `None` if it is disabled or ignored.
fn wanted<'e>(section: &'e Entry, context: &mut Context<'_>) -> Option<&'e [Entry]> {
    let is = |text: &str, words: [&str; 2]| words.contains(&text.to_lowercase().as_str());
    match &section.node.value {
        _ if context.is_let_be(&section.key) => None,
        Value::Block(entries) => Some(entries),
        Value::Bool(is_on) => is_on.then_some(&[]),
        Value::Text(text) if is(text, ["enabled", "enable"]) => Some(&[]),
        Value::Text(text) if is(text, ["disabled", "disable"]) => None,
        _ => {
            context.refuse(&section.node, "takes enabled, disabled or a block: { … }");
            None
        }
    }
}

fn limits(node: &Node, context: &mut Context<'_>) {
    for entry in context.block(node) {
        let mut count_to = |key| {
            let most = context.number(&entry.node).max(0);
            context.set(key, most.to_string(), entry);
        };
        match entry.key.to_ascii_lowercase().as_str() {
            "max_ack_pending" => count_to("streams_ack_pending_max"),
            "max_request_batch" => count_to("streams_request_batch_max"),
            "duplicate_window" => context.time_to("streams_duplicate_window_max", entry),
            "batch" => batch_limits(&entry.node, context),
            "max_ha_assets" => {
                context.without_effect(entry, "set max_streams and max_consumers for each account");
            }
            _ => context.unknown(entry),
        }
    }
}

/// A count of 0 stands for the default.
fn batch_limits(node: &Node, context: &mut Context<'_>) {
    for entry in context.block(node) {
        let mut count_to = |key| {
            if let most @ 1.. = context.number(&entry.node) {
                context.set(key, most.to_string(), entry);
            }
        };
        match entry.key.to_ascii_lowercase().as_str() {
            "max_msgs" => count_to("streams_batch_messages_max"),
            "max_inflight_per_stream" => count_to("streams_batches_per_stream_max"),
            "max_inflight_total" => count_to("streams_batches_per_shard_max"),
            "timeout" => context.time_to("streams_batch_timeout", entry),
            _ => context.unknown(entry),
        }
    }
}

/// Reads a number, or text such as `"10G"`. A negative number leaves the limit to the host's capacity.
fn size_to(key: &'static str, entry: &Entry, context: &mut Context<'_>) {
    match entry.node.value {
        Value::Number(..0) => {}
        Value::Number(bytes) => context.set(key, bytes.to_string(), entry),
        Value::Text(_) => context.text_to(key, entry),
        _ => context.refuse(&entry.node, "takes a size: write 512MB or 10GB"),
    }
}
