//! Sends a signed task to a worker, and prints the result.
//!
//! `cargo run --example typed-tasks [ADDRESS]`

use ringbolt_client::{ConnectOptions, Wait};
use ringbolt_messages::{Codec, Message, Status, Task, TaskResult};
use std::error::Error;

pub fn run(address: &str) -> Result<TaskResult, Box<dyn Error>> {
    let key = nkeys::KeyPair::new_user();
    let planner = Codec::new().sign_with(&key.seed()?)?;
    let worker = Codec::new().trust(&key.public_key())?;
    let client = ConnectOptions::new().connect_blocking(address)?;
    let (tasks, results) = (client.subscribe("tasks").wait()?, client.subscribe("results").wait()?);

    // Compression makes these 5 MB fit into one message.
    let task = Task { id: "7".into(), input: b"rope\n".repeat(1_000_000), ..Task::default() };
    client.publish("tasks", planner.encode("tasks", &Message::Task(task))?).wait()?;

    let received = tasks.next().wait().ok_or("the connection closed")??;
    if let Message::Task(task) = worker.decode(&received.subject, &received.payload)? {
        let output = format!("read {} bytes", task.input.len()).into();
        let result = TaskResult { task_id: task.id, status: Status::Succeeded, output, ..Default::default() };
        client.publish("results", worker.encode("results", &Message::TaskResult(result))?).wait()?;
    }

    let received = results.next().wait().ok_or("the connection closed")??;
    match planner.decode(&received.subject, &received.payload)? {
        Message::TaskResult(result) => Ok(result),
        other => Err(format!("unexpected {other:?}").into()),
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let result = run(std::env::args().nth(1).as_deref().unwrap_or("127.0.0.1:7700"))?;
    println!("task {}: {:?}, {}", result.task_id, result.status, String::from_utf8_lossy(&result.output));
    Ok(())
}
