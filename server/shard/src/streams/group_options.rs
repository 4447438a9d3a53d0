//! Translates between the options in a durable group's queue name and the configuration of its consumer.

use crate::bus::stream_hooks::DurableJoin;
use crate::queue_groups::options::AckOptions;
use ringbolt_streams::own_api::{ConsumerConfig, StreamConfig};
use ringbolt_streams::{GroupOptions, duration_text};

fn stored_options(options: &AckOptions) -> GroupOptions {
    GroupOptions {
        prefetch: options.prefetch,
        balance: options.balance.clone(),
        breaker: options.breaker,
        poison: Some(options.poison_members).filter(|&members| members > 0),
        backoff: Some(options.backoff_nanos),
        ordered_by: options.ordered_by.clone(),
    }
}

/// Sets the options in a consumer's configuration.
pub fn write(options: &AckOptions, config: &mut ConsumerConfig) {
    config.max_deliver = options.deliveries_max.into();
    config.max_ack_pending = options.in_flight_max.into();
    config.ack_wait = options.wait_nanos as i64;
    config.backoff.clear();
    for (_, key, value) in stored_options(options).entries() {
        config.metadata.remove(key);
        config.metadata.extend(value.map(|value| (key.to_owned(), value)));
    }
}

fn read(config: &ConsumerConfig) -> GroupOptions {
    GroupOptions::read(|key| config.metadata.get(key).map(String::as_str)).unwrap_or_default()
}

/// Whether the member relies on an order that its group does not keep.
pub fn lacks_order(join: &DurableJoin) -> bool {
    join.options.ordered_by.is_some() && join.options.ordered_by != read(&join.found).ordered_by
}

/// For each option of the consumer: its name, the member's value and the group's.
fn values(options: &AckOptions, config: &ConsumerConfig) -> Vec<(&'static str, String, String)> {
    let found = read(config);
    let mut values = vec![
        ("wait", duration_text(options.wait_nanos), duration_text(config.ack_wait as u64)),
        ("max", options.deliveries_max.to_string(), config.max_deliver.to_string()),
        ("inflight", options.in_flight_max.to_string(), config.max_ack_pending.to_string()),
    ];
    let shown = |value: Option<String>| value.unwrap_or_else(|| "none".to_owned());
    for ((name, _, wanted), (_, _, found)) in
        stored_options(options).entries().into_iter().zip(found.entries())
    {
        values.push((name, shown(wanted), shown(found)));
    }
    values
}

/// Whether the option `update` would change the group's consumer.
pub fn needs_update(join: &DurableJoin) -> bool {
    !join.found.backoff.is_empty()
        || values(&join.options, &join.found).iter().any(|(_, wanted, found)| wanted != found)
}

/// Describes each option in which a member differs from its group. `stream` is the stream's configuration.
pub fn differences(join: &DurableJoin, stream: &StreamConfig) -> Vec<String> {
    let DurableJoin { options, found, .. } = join;
    let mut values = values(options, found);
    values.push(("pending", options.pending_max.to_string(), stream.max_msgs.to_string()));
    let differing = values.into_iter().filter(|(_, wanted, found)| wanted != found);
    differing.map(|(name, wanted, found)| format!("{name}={wanted} (the group has {found})")).collect()
}
