//! JetStream and key-value buckets, used from a server that does not store them.

use super::support::{RINGBOLT, assert_connected, both_ways, private_host};
use crate::harness::cluster::{Kind, Node, unique};
use crate::harness::nats::Nats;
use crate::harness::server::{PATIENCE, await_some};
use async_nats::jetstream::consumer::pull;
use async_nats::jetstream::context::PublishErrorKind;
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, Context, kv, stream};
use futures_util::TryStreamExt;
use ringbolt_needs::needs;
use serde_json::Value;
use std::time::Duration;

type Outcome = Result<(), async_nats::Error>;

fn storage(domain: &str) -> String {
    format!("jetstream {{ store_dir: store, domain: {domain} }}")
}

fn through_a_leaf(hub: Kind, leaf: Kind, has_own: bool) {
    let hub = Node::hub(hub, &storage("hub"));
    let leaf = Node::leaf(leaf, &hub, &if has_own { storage("edge") } else { String::new() });
    use_streams(&leaf, &hub, Some("hub"));
    if has_own {
        use_streams(&hub, &leaf, Some("edge"));
    }
}

#[needs(nats_server)]
#[test]
fn clients_of_a_leaf_use_the_streams_of_the_hub() {
    both_ways(|hub, leaf| through_a_leaf(hub, leaf, false));
}

#[needs(nats_server)]
#[test]
fn hub_and_leaf_use_each_others_domains() {
    both_ways(|hub, leaf| through_a_leaf(hub, leaf, true));
    through_a_leaf(RINGBOLT, RINGBOLT, true);
}

#[test]
fn clients_of_any_node_use_the_streams_of_one() {
    let file = "jetstream { store_dir: store }\nringbolt { cluster_streams: local }";
    let storing = Node::member(RINGBOLT, &[], file);
    use_streams(&Node::member(RINGBOLT, &[&storing], ""), &storing, None);
}

#[needs(nats_server)]
#[test]
fn default_domain_serves_clients_that_name_none() {
    both_ways(|hub, leaf| {
        let hub = Node::hub(hub, &storage("hub"));
        use_streams(&Node::leaf(leaf, &hub, "default_js_domain { \"$G\": hub }"), &hub, None);
    });
}

/// Repeats a request until it succeeds, because nats-server ignores or refuses it while it elects leaders.
fn eventually(node: &Node, subject: &str, payload: &str) -> Value {
    let mut client = Nats::connect(node, "");
    // A repeated request can be answered after this function has returned, so no other client has this inbox.
    let inbox = format!("_INBOX.{}", unique());
    client.subscribe(&inbox);
    await_some(subject, || {
        client.publish(subject, &inbox, &["Nats-Msg-Id: 1"], payload);
        std::thread::sleep(Duration::from_millis(100));
        client
            .drain()
            .iter()
            .filter_map(|reply| serde_json::from_slice::<Value>(&reply.payload).ok())
            .find(|reply| reply["error"].is_null())
    })
}

#[needs(nats_server)]
#[test]
fn members_and_leaves_use_the_replicated_streams_of_nats_server() {
    let hosts = [111, 112].map(private_host);
    let routes = hosts.each_ref().map(|host| format!("nats://{host}:16222"));
    let start = |host: &String| {
        let cluster = format!("cluster {{ name: test, listen: \"{host}:16222\", routes: {routes:?} }}\n");
        Node::hub(Kind::Nats, &(cluster + &storage("hub")))
    };
    let [first, _second] = hosts.each_ref().map(start);
    eventually(&first, "$JS.API.STREAM.NAMES", "");
    let member = Node::member(RINGBOLT, &[&first], "");
    let leaf = Node::leaf(RINGBOLT, &first, "");
    for (node, api, name) in [(&member, "$JS.API", "M"), (&leaf, "$JS.hub.API", "L")] {
        let created = eventually(
            node,
            &format!("{api}.STREAM.CREATE.{name}"),
            &format!(r#"{{"name":"{name}","num_replicas":2}}"#),
        );
        assert_eq!(created["config"]["num_replicas"], 2);
        assert_eq!(eventually(node, name, "abc")["seq"], 1);
        assert_eq!(
            eventually(node, &format!("{api}.STREAM.MSG.GET.{name}"), r#"{"seq":1}"#)["message"]["data"],
            "YWJj"
        );
    }
}

pub fn use_streams(entry: &Node, storing: &Node, domain: Option<&str>) {
    assert_connected(entry, storing, "");
    let flows = async {
        let client = async_nats::connect(&entry.nats).await?;
        let mut context =
            domain.map_or(jetstream::new(client.clone()), |domain| jetstream::with_domain(client, domain));
        context.set_timeout(PATIENCE);
        stream(&context, &storing.name).await?;
        bucket(&context).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime
        .block_on(async { tokio::time::timeout(PATIENCE, flows).await })
        .expect("the flows end")
        .expect("no error");
    assert_eq!(Nats::connect(storing, "").api("INFO", "")["streams"], 2);
}

/// A gateway carries a stream's interest on another connection than the answer to its creation. The stream
/// refuses this probe.
async fn await_interest(context: &Context, subject: String) -> Outcome {
    loop {
        let probe = PublishMessage::build().expected_stream("OTHER");
        let error = context.send_publish(subject.clone(), probe).await?.await.expect_err("a refusal");
        if error.kind() != PublishErrorKind::StreamNotFound {
            return Ok(());
        }
    }
}

async fn stream(context: &Context, name: &str) -> Outcome {
    let config =
        stream::Config { name: name.into(), subjects: vec![format!("{name}.*")], ..Default::default() };
    let stream = context.create_stream(config).await?;
    await_interest(context, format!("{name}.0")).await?;
    for number in 1..=20 {
        assert_eq!(context.publish(format!("{name}.{number}"), "body".into()).await?.await?.sequence, number);
    }
    let mut consumer =
        stream.create_consumer(pull::Config { durable_name: Some("C".into()), ..Default::default() }).await?;
    let mut messages = consumer.messages().await?;
    for number in 1..=20 {
        let message = messages.try_next().await?.ok_or("no message")?;
        assert_eq!(
            (message.subject.as_str(), message.info()?.stream_sequence),
            (&*format!("{name}.{number}"), number)
        );
        message.double_ack().await?;
    }
    assert_eq!(consumer.info().await?.ack_floor.stream_sequence, 20);
    Ok(())
}

async fn bucket(context: &Context) -> Outcome {
    let bucket =
        context.create_key_value(kv::Config { bucket: "B".into(), history: 5, ..Default::default() }).await?;
    let mut watch = bucket.watch_all().await?;
    assert_eq!(bucket.put("key", "one".into()).await?, 1);
    assert_eq!(bucket.update("key", "two".into(), 1).await?, 2);
    assert!(bucket.update("key", "stale".into(), 1).await.is_err());
    assert_eq!(bucket.get("key").await?, Some("two".into()));
    bucket.delete("key").await?;
    assert_eq!(bucket.get("key").await?, None);
    for value in ["one", "two", ""] {
        let entry = watch.try_next().await?.ok_or("no entry")?;
        assert_eq!((&*entry.key, &*entry.value), ("key", value.as_bytes()));
    }
    Ok(())
}
