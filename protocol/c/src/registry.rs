//! The agent registry.

use crate::client::Client;
use crate::pointers::{Text, export_string, required};
use crate::status::{Status, found, guard, produce};
use crate::subscription::Subscription;
use ringbolt_bindings::json;
use std::ffi::c_char;
use std::mem::MaybeUninit;

/// Registers an agent, such as {"name":"scanner","caps":["ocr"]}, and keeps it registered until it is freed.
/// The agent yields its calls, which are requests to "$REG.call.CAPABILITY".
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_agent_register(
    client: Option<&Client>,
    config_json: Text,
    out_agent: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_agent, || {
        let client = required(client, "client")?;
        let config = json::parse(config_json.get("config_json")?)?;
        Subscription::start(client, client.inner.registry().register(config))
    })
}

/// Gives the agent's id, which changes whenever the client has to register it again.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_agent_id(
    agent: Option<&Subscription>,
    out_id: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_id, || Ok(export_string(required(agent, "agent")?.source.agent()?.id())))
}

/// Returns the outcome of the last automatic renewal. After a failure, the client keeps trying.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_agent_status(agent: Option<&Subscription>) -> Status {
    guard(|| required(agent, "agent")?.source.agent()?.last_error().map_or(Ok(()), Err))
}

/// Reports the agent's load and health.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_agent_report(agent: Option<&Subscription>, load: f64, healthy: bool) -> Status {
    guard(|| {
        let Subscription { source, client } = required(agent, "agent")?;
        client.wait(source.agent()?.report(load, healthy))
    })
}

/// Leaves the registry. The agent yields the calls in transit, and then RINGBOLT_CLOSED.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_agent_leave(agent: Option<&Subscription>) -> Status {
    guard(|| required(agent, "agent").and_then(|agent| agent.client.wait(agent.source.agent()?.leave())))
}

/// Finds agents with a query such as {"all":["ocr"]}.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_registry_find(
    client: Option<&Client>,
    query_json: Text,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || {
        let client = required(client, "client")?;
        let query = json::parse(query_json.get("query_json")?)?;
        json::print(client.wait(client.inner.registry().find(&query))?).map(export_string)
    })
}

/// Describes one agent.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_registry_get(
    client: Option<&Client>,
    id: Text,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || {
        let client = required(client, "client")?;
        let agent = client.wait(client.inner.registry().get(id.get("id")?))?;
        json::print(found(agent, "agent")?).map(export_string)
    })
}

/// Yields a message for each change, with the subject "up", "down", "healthy" or "unhealthy" and JSON data.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_registry_watch(
    client: Option<&Client>,
    out_watch: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_watch, || {
        let client = required(client, "client")?;
        Subscription::start(client, client.inner.registry().watch())
    })
}
