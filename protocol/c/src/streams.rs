//! Streams and consumers.

use crate::client::Client;
use crate::message::{Message, export_message, export_messages};
use crate::pointers::{Text, export_string, required, slice, timeout};
use crate::publish::{PublishOptions, with_options};
use crate::status::{Status, found, guard, produce, produce_number};
use crate::subscription::Subscription;
use ringbolt_bindings::{Source, json};
use ringbolt_client::Publish;
use serde_json::Value;
use std::ffi::{c_char, c_void};
use std::mem::MaybeUninit;

/// Creates a stream from a JetStream configuration, such as {"name":"ORDERS","subjects":["orders.>"]}.
/// Also succeeds if the stream exists with that configuration.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_stream_create(client: Option<&Client>, config_json: Text) -> Status {
    guard(|| {
        let client = required(client, "client")?;
        let config = json::parse(config_json.get("config_json")?)?;
        client.wait(client.inner.streams().create_stream(&config)).map(drop)
    })
}

/// Sends any JetStream API request, such as "STREAM.INFO.ORDERS", "STREAM.DELETE.ORDERS" or
/// "CONSUMER.LIST.ORDERS". `body_json` is optional. An error in the reply becomes a status.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_stream_api(
    client: Option<&Client>,
    operation: Text,
    body_json: Text,
    out_json: Option<&mut MaybeUninit<*mut c_char>>,
) -> Status {
    produce(out_json, || {
        let client = required(client, "client")?;
        let body: Value = json::parse(body_json.optional("body_json")?.unwrap_or("null"))?;
        let reply: Value = client.wait(client.inner.streams().api(operation.get("operation")?, &body))?;
        Ok(export_string(reply.to_string()))
    })
}

/// Publishes and waits until a stream has stored the message. With a Nats-Msg-Id header, the client repeats
/// an uncertain publish and the stream discards the duplicate. Both out parameters are optional.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_stream_publish(
    client: Option<&Client>,
    subject: Text,
    data: *const c_void,
    size: usize,
    options: Option<&PublishOptions>,
    out_sequence: Option<&mut MaybeUninit<u64>>,
    out_duplicate: Option<&mut MaybeUninit<bool>>,
) -> Status {
    let out_duplicate = out_duplicate.map(|out| out.write(false));
    produce_number(out_sequence, || {
        let client = required(client, "client")?;
        // SAFETY: `data` has `size` bytes.
        let publish = Publish::new(subject.get("subject")?, unsafe { slice(data.cast(), size, "data") }?);
        let ack =
            with_options(publish, options, |publish| client.wait(client.inner.streams().send(publish)))?;
        if let Some(out) = out_duplicate {
            *out = ack.duplicate;
        }
        Ok(ack.sequence)
    })
}

/// Gets a stored message by its sequence.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_stream_get(
    client: Option<&Client>,
    stream: Text,
    sequence: u64,
    out_message: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    produce(out_message, || {
        let (client, stream) = (required(client, "client")?, stream.get("stream")?);
        found(client.wait(client.inner.streams().get_message(stream, sequence))?, "message")
            .map(export_message)
    })
}

/// Gets the last stored message of a subject.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_stream_get_last(
    client: Option<&Client>,
    stream: Text,
    subject: Text,
    out_message: Option<&mut MaybeUninit<*mut Message>>,
) -> Status {
    produce(out_message, || {
        let (client, stream) = (required(client, "client")?, stream.get("stream")?);
        let message = client.wait(client.inner.streams().last_message(stream, subject.get("subject")?))?;
        found(message, "message").map(export_message)
    })
}

/// Reads each message of a stream once and in order, without acknowledgements. The optional `config_json` has
/// any of "filter_subject", "deliver_policy", "opt_start_seq" and "opt_start_time".
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_stream_read(
    client: Option<&Client>,
    stream: Text,
    config_json: Text,
    out_reader: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_reader, || {
        let (client, stream) = (required(client, "client")?, stream.get("stream")?);
        let config = config_json.optional("config_json")?.unwrap_or("{}");
        Subscription::start(client, Source::read(&client.inner.streams(), stream, config))
    })
}

/// Creates or updates a pull consumer from a JetStream configuration, such as {"durable_name":"billing"}.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_consumer_create(
    client: Option<&Client>,
    stream: Text,
    config_json: Text,
    out_consumer: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_consumer, || {
        let (client, stream) = (required(client, "client")?, stream.get("stream")?);
        let config = json::parse(config_json.get("config_json")?)?;
        Subscription::start(client, client.inner.streams().create_consumer(stream, &config))
    })
}

/// Opens an existing pull consumer.
#[unsafe(no_mangle)]
pub extern "C" fn ringbolt_consumer_open(
    client: Option<&Client>,
    stream: Text,
    name: Text,
    out_consumer: Option<&mut MaybeUninit<*mut Subscription>>,
) -> Status {
    produce(out_consumer, || {
        let (client, stream) = (required(client, "client")?, stream.get("stream")?);
        Subscription::start(client, client.inner.streams().get_consumer(stream, name.get("name")?))
    })
}

/// Pulls `capacity` messages, or as many as arrive in time, which may be none. With a timeout of 0, it pulls
/// those that are available.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ringbolt_consumer_fetch(
    consumer: Option<&Subscription>,
    timeout_ms: i32,
    messages: *mut *mut Message,
    capacity: usize,
    out_count: Option<&mut MaybeUninit<usize>>,
) -> Status {
    let fetch = || {
        let Subscription { source, client } = required(consumer, "consumer")?;
        client.wait(source.fetch(capacity, timeout(timeout_ms)?))
    };
    // SAFETY: The array has this capacity.
    produce(out_count, || unsafe { export_messages(messages, capacity, fetch) })
}
