//! Messaging, a stream, a bucket, an object and an agent on tokio. The argument is the address of a server
//! with streams.

use ringbolt_client::registry::Registration;
use ringbolt_client::streams::{ConsumerConfig, Pipeline, StreamConfig};
use ringbolt_client::tasks::{Submission, WorkerOptions};
use ringbolt_client::{Ack, kv, objects};
use std::error::Error;
use std::io::Write;
use std::time::Duration;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    run(&std::env::args().nth(1).unwrap_or("127.0.0.1:7700".into()), &mut std::io::stdout()).await
}

pub async fn run(addresses: &str, out: &mut impl Write) -> Result<(), Box<dyn Error>> {
    let client = ringbolt_client::connect(addresses).await?;
    let greetings = client.subscribe("greetings.*").await?;
    client.publish("greetings.en", "hello").await?;
    if let Some(message) = greetings.next().await.transpose()? {
        writeln!(out, "{}: {}", message.subject, str::from_utf8(&message.payload)?)?;
    }

    let streams = client.streams();
    let subjects = vec!["orders.>".into()];
    streams.create_stream(&StreamConfig { name: "ORDERS".into(), subjects, ..Default::default() }).await?;
    streams.publish("orders.eu", "two anchors").await?;
    let config = ConsumerConfig { durable_name: Some("shipping".into()), ..Default::default() };
    let mut shipping = streams.create_consumer("ORDERS", &config).await?;
    for order in shipping.fetch(100, Duration::ZERO).await? {
        writeln!(out, "order {}: {}", order.sequence, str::from_utf8(&order.payload)?)?;
        client.ack(&order, Ack::Ack).await?;
    }

    let config = kv::Config { bucket: "settings".into(), ..Default::default() };
    let settings = kv::Store::create(&client, &config).await?;
    let revision = settings.put("theme", "light").await?;
    writeln!(out, "revision {}", settings.update("theme", "dark", revision).await?)?;

    let subjects = vec!["depth".into()];
    streams.create_stream(&StreamConfig { name: "DEPTH".into(), subjects, ..Default::default() }).await?;
    let mut pipeline = streams.pipeline(Pipeline::WINDOW)?;
    for metres in 0..100 {
        pipeline.publish("depth", metres.to_string()).await?;
    }
    pipeline.flush().await?;

    let config = objects::Config { bucket: "files".into(), ..Default::default() };
    let files = streams.create_object_store(&config).await?;
    let mut upload = files.upload("log.txt").await?;
    upload.write(b"fair winds\n").await?;
    upload.finish().await?;
    let mut download = files.download("log.txt").await?.ok_or("no such object")?;
    while let Some(chunk) = download.next_chunk().await? {
        out.write_all(&chunk)?;
    }

    let registration =
        Registration { name: "crier".into(), caps: vec!["shout".into()], ..Default::default() };
    let agent = client.registry().register(registration).await?;
    tokio::spawn(async move {
        agent.run(8, |call| async move { Ok(call.payload.to_ascii_uppercase().into()) }).await
    });
    let reply = client.registry().call("shout", "ahoy").await?;
    writeln!(out, "{}", str::from_utf8(&reply.payload)?)?;

    let tasks = client.tasks();
    let task = tasks.submit("count", "two anchors", &Submission::default()).await?;
    let worker = tasks.worker("count", &WorkerOptions::default()).await?;
    let working = worker.run(async |job| Ok(job.data().len().to_string().into()));
    let waiting = async {
        let result = task.result().await;
        worker.stop();
        result
    };
    let ((), result) = tokio::try_join!(working, waiting)?;
    writeln!(out, "{} bytes", str::from_utf8(&result)?)?;

    Ok(client.close().await?)
}
