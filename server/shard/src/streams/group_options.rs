//! Translates between the options in a durable group's queue name and the configuration of its consumer.

use crate::bus::stream_hooks::DurableJoin;
use crate::queue_groups::options::AckOptions;
use ringbolt_streams::GroupOptions;
use ringbolt_streams::own_api::{ConsumerConfig, StreamConfig};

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

/// The options that the consumer would have after an update by this member.
fn wanted_text(join: &DurableJoin) -> String {
    let mut config = ConsumerConfig::default();
    write(&join.options, &mut config);
    config.group_text()
}

/// Whether the option `update` would change the group's consumer.
pub fn needs_update(join: &DurableJoin) -> bool {
    !join.found.backoff.is_empty() || wanted_text(join) != join.found.group_text()
}

/// Whether the member's `update` would undo a later change, as it does if the member only reconnects.
pub fn is_outdated(join: &DurableJoin) -> bool {
    let wanted = wanted_text(join);
    !join.options.declares
        && wanted != join.found.group_text()
        && join.found.replaced_group_texts().any(|text| text == wanted)
}

/// An option that a member states, and its group does not have. Both are written as `max=5`.
pub struct Difference {
    pub wanted: String,
    pub found: String,
    /// The group allows more than the member needs, or a permitted change has overruled the member's value.
    pub is_tolerated: bool,
}

/// `stream` is the configuration of the group's stream.
pub fn differences(join: &DurableJoin, stream: &StreamConfig) -> Vec<Difference> {
    let DurableJoin { options, found: config, .. } = join;
    let wanted = format!("pending={};{}", options.pending_max, wanted_text(join));
    let found = format!("pending={};{}", stream.max_msgs, config.group_text());
    // A library that always gives its members `slots` declares their group with `prefetch=1`.
    let ignores_prefetch = options.slots.is_some() || options.declares && options.prefetch == Some(1);
    // The order comes last, and the API accepts the separator in its header's name.
    let found = found.splitn(wanted.split(';').count(), ';');
    let differences = wanted.split(';').zip(found).filter_map(|(wanted, found)| {
        let (name, _) = wanted.split_once('=')?;
        if wanted == found || !options.states(name) || name == "prefetch" && ignores_prefetch {
            return None;
        }
        let is_tolerated = match name {
            "wait" => options.wait_nanos <= config.ack_wait as u64,
            "pending" => !(0..options.pending_max.into()).contains(&stream.max_msgs),
            "ordered" => false,
            // A group of version 0.2.0 has its backoff in a list of waits.
            "backoff" if !config.backoff.is_empty() => true,
            _ => config.replaced_group_texts().flat_map(|text| text.split(';')).any(|old| old == wanted),
        };
        Some(Difference { wanted: wanted.to_owned(), found: found.to_owned(), is_tolerated })
    });
    differences.collect()
}
