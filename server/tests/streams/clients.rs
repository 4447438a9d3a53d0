//! nats-py, `@nats-io` and async-nats, unchanged: streams, buckets and object stores. Each flow also runs
//! against nats-server, which shows that it expects the right things.

use super::wire::{Store, ours};
use crate::harness::cluster::Kind;
use crate::harness::server::PATIENCE;
use async_nats::jetstream::consumer::{pull, push};
use async_nats::jetstream::message::PublishMessage;
use async_nats::jetstream::{self, AckKind, Context, kv, object_store, stream};
use futures_util::{StreamExt, TryStreamExt};
use ringbolt_needs::{needs, on_both_servers};
use std::process::Command;
use std::time::Duration;
use tokio::io::AsyncReadExt;

type Outcome = Result<(), async_nats::Error>;

pub fn run_script(program: &Command, script: &str, address: &str, replicas: usize) {
    let script = format!("{}/streams/{script}", env!("CARGO_MANIFEST_DIR"));
    let output = ringbolt_testkit::copy_of(program).args([&script, address, &replicas.to_string()]).output();
    let output = output.expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[on_both_servers(python)]
fn nats_py_works_unchanged(kind: Kind) {
    run_script(&ringbolt_testkit::python(), "flows.py", &Store::on_disk().start(kind.command(), "").nats, 1);
}

#[needs(python)]
#[test]
fn nats_py_returns_the_results_of_durable_jobs() {
    let python = ringbolt_testkit::python();
    run_script(&python, "durable_results.py", &Store::on_disk().start(ours(2), "").nats, 1);
}

#[on_both_servers(node)]
fn nats_js_works_unchanged(kind: Kind) {
    run_script(&ringbolt_testkit::node(), "flows.cjs", &Store::on_disk().start(kind.command(), "").nats, 1);
}

#[on_both_servers(node)]
fn nats_js_pauses_resets_and_pins(kind: Kind) {
    run_script(
        &ringbolt_testkit::node(),
        "consumer_features.cjs",
        &Store::on_disk().start(kind.command(), "").nats,
        1,
    );
}

#[on_both_servers]
fn async_nats_works_unchanged(kind: Kind) {
    run_async_nats(&Store::on_disk().start(kind.command(), "").nats, 1);
}

pub fn run_async_nats(address: &str, replicas: usize) {
    let flows = async {
        let context = jetstream::new(async_nats::connect(address).await.expect("it is let in"));
        streams(&context, replicas).await.expect("streams");
        bucket(&context, replicas).await.expect("a bucket");
        objects(&context, replicas).await.expect("an object store");
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(PATIENCE, flows).await }).expect("the flows end");
}

async fn streams(context: &Context, num_replicas: usize) -> Outcome {
    let config = stream::Config { name: "S".into(), num_replicas, allow_direct: true, ..Default::default() };
    let mut stream = context.create_stream(config).await?;
    let mut acks = Vec::new();
    for last in 0..300 {
        let message = PublishMessage::build().payload(last.to_string().into()).expected_last_sequence(last);
        acks.push(context.send_publish("S", message).await?);
    }
    for (ack, sequence) in acks.into_iter().zip(1..) {
        assert_eq!(ack.await?.sequence, sequence);
    }
    let config = pull::Config { durable_name: Some("pull".into()), ..Default::default() };
    let mut consumer = stream.create_consumer(config).await?;
    if num_replicas > 1 {
        for cluster in [&stream.info().await?.cluster, &consumer.cached_info().cluster] {
            let cluster = cluster.as_ref().ok_or("no cluster")?;
            assert!(cluster.leader.is_some() && cluster.replicas.len() == num_replicas - 1, "{cluster:?}");
        }
    }
    let fetched: Vec<_> = consumer.fetch().max_messages(400).messages().await?.try_collect().await?;
    assert_eq!(fetched.len(), 300);
    fetched[1].ack_with(AckKind::Nak(Some(Duration::from_millis(50)))).await?;
    fetched[0].double_ack().await?;
    assert_eq!(consumer.messages().await?.try_next().await?.ok_or("no redelivery")?.payload, "1");
    assert_eq!(consumer.info().await?.num_ack_pending, 299);
    let config = push::OrderedConfig { deliver_subject: "d".into(), ..Default::default() };
    let mut pushed = stream.create_consumer(config).await?.messages().await?;
    let mut pulled = stream.create_consumer(pull::OrderedConfig::default()).await?.messages().await?;
    for number in 0..300 {
        for message in [pushed.try_next().await?, pulled.try_next().await?] {
            assert_eq!(message.ok_or("an early end")?.payload, number.to_string());
        }
    }
    assert_eq!(stream.direct_get(7).await?.payload, "6");
    assert_eq!(stream.purge().keep(10).await?.purged, 290);
    assert_eq!(stream.info().await?.state.first_sequence, 291);
    assert_eq!(context.query_account().await?.streams, 1);
    Ok(())
}

async fn bucket(context: &Context, num_replicas: usize) -> Outcome {
    let second = Duration::from_secs(1);
    let config = kv::Config {
        bucket: "B".into(),
        num_replicas,
        history: 3,
        limit_markers: Some(second),
        ..Default::default()
    };
    let bucket = context.create_key_value(config).await?;
    assert_eq!(bucket.create("a", "1".into()).await?, 1);
    let again = bucket.create("a", "x".into()).await.map_err(|error| error.kind());
    assert_eq!(again, Err(kv::CreateErrorKind::AlreadyExists));
    for revision in 2..5 {
        assert_eq!(bucket.update("a", revision.to_string().into(), revision - 1).await?, revision);
    }
    let stale = bucket.update("a", "x".into(), 1).await.map_err(|error| error.kind());
    assert_eq!(stale, Err(kv::UpdateErrorKind::WrongLastRevision));
    let history: Vec<_> = bucket.history("a").await?.map_ok(|entry| entry.value).try_collect().await?;
    assert_eq!(history, ["2", "3", "4"]);
    assert_eq!(bucket.keys().await?.try_collect::<Vec<_>>().await?, ["a"]);
    let watch = bucket.watch_with_history(">").await?;
    bucket.delete("a").await?;
    bucket.create_with_ttl("brief", "x".into(), second).await?;
    let changes: Vec<_> = watch.take(4).map_ok(|entry| entry.operation).try_collect().await?;
    assert_eq!(
        changes,
        [kv::Operation::Put, kv::Operation::Delete, kv::Operation::Put, kv::Operation::Purge]
    );
    assert_eq!(bucket.get("brief").await?, None);
    Ok(())
}

async fn objects(context: &Context, num_replicas: usize) -> Outcome {
    let config = object_store::Config { bucket: "O".into(), num_replicas, ..Default::default() };
    let store = context.create_object_store(config).await?;
    let data: Vec<u8> = (0..750_000_u32).flat_map(u32::to_le_bytes).collect();
    let mut watch = store.watch().await?;
    store.put("large", &mut &data[..]).await?;
    assert_eq!(watch.try_next().await?.ok_or("no change")?.size, data.len());
    let mut read = Vec::new();
    store.get("large").await?.read_to_end(&mut read).await?;
    assert!(read == data, "the object comes back as it was");
    assert_eq!(store.list().await?.map_ok(|info| info.name).try_collect::<Vec<_>>().await?, ["large"]);
    store.delete("large").await?;
    assert!(watch.try_next().await?.ok_or("no change")?.deleted);
    Ok(())
}
