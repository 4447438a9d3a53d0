//! The `mappings`, `limits` and `msg_trace` of an account.

use super::context::Context;
use super::language::{Entry, Node, Value};
use ringbolt_shard::auth::Access;
use ringbolt_shard::auth::account_policy::{
    ClientLimits, Destination, MAPPINGS_MAX, SubjectMapping, TraceSampling, is_trace_destination,
};

pub(super) fn entry(entry: &Entry, account: u16, access: &mut Access, context: &mut Context<'_>) {
    let Some(policy) = access.policy_mut(account).filter(|_| !context.is_let_be(&entry.key)) else { return };
    match entry.key.to_ascii_lowercase().as_str() {
        "mappings" | "maps" => {
            policy.mappings.extend(context.block(&entry.node).iter().filter_map(|own| mapping(own, context)));
            if policy.mappings.len() > MAPPINGS_MAX {
                context.refuse(&entry.node, &format!("has more than {MAPPINGS_MAX} entries: use wildcards"));
            }
        }
        "limits" => policy.limits = limits(&entry.node, context),
        _ => policy.trace = trace(&entry.node, context),
    }
}

fn mapping(entry: &Entry, context: &mut Context<'_>) -> Option<SubjectMapping> {
    let destinations = match &entry.node.value {
        Value::List(nodes) => nodes.iter().map(|node| destination(node, context)).collect::<Option<_>>()?,
        Value::Block(_) => vec![destination(&entry.node, context)?],
        _ => vec![Destination { subject: context.text(&entry.node)?, weight: 100, cluster: String::new() }],
    };
    SubjectMapping::new(&entry.key, destinations)
        .map_err(|why| {
            context.wrong(&entry.place, format!("the mapping of '{}' is not valid: {why}", entry.key));
        })
        .ok()
}

fn destination(node: &Node, context: &mut Context<'_>) -> Option<Destination> {
    let (mut subject, mut weight, mut cluster) = (None, None, String::new());
    for entry in context.block(node) {
        match entry.key.to_ascii_lowercase().as_str() {
            "destination" | "dest" => subject = Some(context.text(&entry.node)?),
            "weight" => weight = Some(percent(&entry.node, 0, context)?),
            "cluster" => cluster = context.text(&entry.node)?,
            _ => context.unknown(entry),
        }
    }
    if subject.is_none() || weight.is_none() {
        context.refuse(node, "needs a destination and a weight: { destination: SUBJECT, weight: 50% }");
    }
    Some(Destination { subject: subject?, weight: weight?, cluster })
}

fn percent(node: &Node, least: u8, context: &mut Context<'_>) -> Option<u8> {
    let number = match &node.value {
        Value::Number(number) => u8::try_from(*number).ok(),
        Value::Text(text) => text.strip_suffix('%').unwrap_or(text).parse().ok(),
        _ => None,
    };
    let number = number.filter(|number| (least..=100).contains(number));
    if number.is_none() {
        context.refuse(node, &format!("takes a whole percentage from {least} to 100"));
    }
    number
}

fn limits(node: &Node, context: &mut Context<'_>) -> ClientLimits {
    let mut limits = ClientLimits::default();
    for entry in context.block(node) {
        let limit = match entry.key.to_ascii_lowercase().as_str() {
            "max_connections" | "max_conn" => &mut limits.connections,
            "max_subscriptions" | "max_subs" => &mut limits.subscriptions,
            "max_payload" | "max_pay" => &mut limits.payload_bytes,
            "max_leafnodes" | "max_leafs" => &mut limits.leaf_nodes,
            _ => {
                context.unknown(entry);
                continue;
            }
        };
        match context.number(&entry.node) {
            ..-1 => context.refuse(&entry.node, "takes a number from 0, or -1 for no limit"),
            number => *limit = u32::try_from(number).ok(),
        }
    }
    limits
}

fn trace(node: &Node, context: &mut Context<'_>) -> Option<TraceSampling> {
    let (mut destination, mut share) = (None, None);
    if let Value::Block(entries) = &node.value {
        for entry in entries {
            match entry.key.to_ascii_lowercase().as_str() {
                "dest" => destination = context.text(&entry.node),
                "sampling" => share = percent(&entry.node, 1, context),
                _ => context.unknown(entry),
            }
        }
    } else {
        destination = context.text(node);
    }
    match &destination {
        None if share.is_some() => context.doubt(node, "has no effect without dest: add a subject"),
        Some(subject) if !is_trace_destination(subject.as_bytes()) => {
            context.refuse(
                node,
                &format!("cannot publish to '{subject}': use an ordinary subject without wildcards"),
            );
        }
        _ => {}
    }
    Some(TraceSampling { destination: destination?, percent: share.unwrap_or(100) })
}
