//! Key-value buckets.

use crate::client::Client;
use crate::message::{Message, export_message, export_messages};
use crate::pointers::{Text, export, export_string, required, slice};
use crate::status::{Status, found, guard, guard_value, produce, produce_number};
use crate::subscription::Subscription;
use ringbolt_bindings::json;
use ringbolt_client::kv::{Operation, Store};
use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;

/// The detail of RINGBOLT_API_ERROR when ringbolt_kv_update() finds another revision.
pub const RINGBOLT_WRONG_REVISION: u32 = 10071;
const _: () = assert!(RINGBOLT_WRONG_REVISION == ringbolt_client::kv::WRONG_REVISION);

/// A key-value bucket.
pub struct Bucket {
    store: Store,
    client: Client,
}

/// Creates a bucket, or opens one with the same configuration. The JSON has "bucket", and any of "history",
/// "max_age" (nanoseconds), "max_bytes", "storage" and "num_replicas".
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_create(
    client: Option<&Client>,
    config_json: Text,
    out_kv: Option<&mut MaybeUninit<*mut Bucket>>,
) -> Status {
    produce(out_kv, || {
        let client = required(client, "client")?.clone();
        let config = json::parse(config_json.get("config_json")?)?;
        Ok(export(Bucket { store: client.wait(Store::create(&client.inner, &config))?, client }))
    })
}

/// Opens an existing bucket.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_open(
    client: Option<&Client>,
    bucket: Text,
    out_kv: Option<&mut MaybeUninit<*mut Bucket>>,
) -> Status {
    produce(out_kv, || {
        let client = required(client, "client")?.clone();
        Ok(export(Bucket { store: client.wait(Store::open(&client.inner, bucket.get("bucket")?))?, client }))
    })
}

/// Gives the names of all buckets as an array.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_list(
    client: Option<&Client>,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || {
        let client = required(client, "client")?;
        json::print(client.wait(Store::list(&client.inner))?).map(export_string)
    })
}

/// Sets a key. `out_revision` is optional.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_kv_put(
    kv: Option<&Bucket>,
    key: Text,
    data: *const c_void,
    size: usize,
    out_revision: Option<&mut MaybeUninit<u64>>,
) -> Status {
    produce_number(out_revision, || {
        let Bucket { store, client } = required(kv, "kv")?;
        // SAFETY: `data` has `size` bytes.
        let value = unsafe { slice(data.cast::<u8>(), size, "data") }?;
        client.wait(store.put(key.get("key")?, value))
    })
}

/// Like ringbolt_kv_put(), if the key still has this revision. Revision 0 means absent or deleted.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_kv_update(
    kv: Option<&Bucket>,
    key: Text,
    data: *const c_void,
    size: usize,
    revision: u64,
    out_revision: Option<&mut MaybeUninit<u64>>,
) -> Status {
    produce_number(out_revision, || {
        let Bucket { store, client } = required(kv, "kv")?;
        // SAFETY: `data` has `size` bytes.
        let value = unsafe { slice(data.cast::<u8>(), size, "data") }?;
        match revision {
            0 => client.wait(store.create_key(key.get("key")?, value)),
            _ => client.wait(store.update(key.get("key")?, value, revision)),
        }
    })
}

/// Gets the entry of a key, or returns RINGBOLT_NOT_FOUND if the key is absent or deleted.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_get(
    kv: Option<&Bucket>,
    key: Text,
    out_entry: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    produce(out_entry, || {
        let Bucket { store, client } = required(kv, "kv")?;
        let entry = client.wait(store.entry(key.get("key")?))?;
        found(entry.filter(|entry| entry.operation == Operation::Put), "key").map(export_message)
    })
}

/// Deletes a key and keeps its history.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_delete(kv: Option<&Bucket>, key: Text) -> Status {
    guard(|| required(kv, "kv").and_then(|kv| kv.client.wait(kv.store.delete(key.get("key")?))))
}

/// Deletes a key and its history.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_purge(kv: Option<&Bucket>, key: Text) -> Status {
    guard(|| required(kv, "kv").and_then(|kv| kv.client.wait(kv.store.purge(key.get("key")?))))
}

/// Gives the keys that have a value as a sorted array.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_keys(
    kv: Option<&Bucket>,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || {
        let Bucket { store, client } = required(kv, "kv")?;
        json::print(client.wait(store.keys())?).map(export_string)
    })
}

/// Gets the last `capacity` entries of a key, oldest first. A bucket keeps at most 64.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_kv_history(
    kv: Option<&Bucket>,
    key: Text,
    messages: *mut *mut Message,
    capacity: usize,
    out_count: Option<&mut MaybeUninit<usize>>,
) -> Status {
    let read = || {
        let Bucket { store, client } = required(kv, "kv")?;
        let mut entries = client.wait(store.history(key.get("key")?))?;
        Ok(entries.split_off(entries.len().saturating_sub(capacity)))
    };
    // SAFETY: The array has this capacity.
    produce(out_count, || unsafe { export_messages(messages, capacity, read) })
}

/// Yields the latest entry of each key that matches a pattern, such as ">", and then every change.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_watch(
    kv: Option<&Bucket>,
    pattern: Text,
    out_watch: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_watch, || {
        let Bucket { store, client } = required(kv, "kv")?;
        Subscription::start(client, store.watch(pattern.get("pattern")?))
    })
}

/// Deletes the bucket from the server. The handle must still be freed.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_delete_bucket(kv: Option<&Bucket>) -> Status {
    guard(|| required(kv, "kv").and_then(|kv| kv.client.wait(kv.store.destroy())))
}

#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_kv_free(kv: Option<Box<Bucket>>) {
    guard_value(|| drop(kv));
}
